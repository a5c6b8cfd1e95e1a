//! The part of build.zig that compiles the C and C++ libraries, without their own build systems.
//!
//! `-DNAME=DIRECTORY` gives the sources of a library, and `-fsys=NAME` selects the system's copy.
//! build/sources.toml pins the versions. The libraries are optimized in every build mode, so the
//! tests and the shipped engine share one copy.

const std = @import("std");
const Build = std.Build;
const Strings = []const []const u8;

/// How to compile a library. Paths are relative to its source directory.
const Recipe = struct {
    name: []const u8,
    /// The modules that `-fsys` links, mirrored in build/sources.toml.
    pkg_config: Strings = &.{},
    headers: Strings,
    private_headers: Strings = &.{},
    /// An earlier library whose headers this one includes.
    dependency: ?[]const u8 = null,
    /// The C, C++ and assembly files whose paths start with one of these are compiled.
    sources: Strings,
    /// Files whose paths contain one of these are not compiled.
    excluded: Strings = &.{},
    flags: Strings = &.{},
    is_cxx: bool = false,
};

/// What `configure` of nghttp2, nghttp3 and ngtcp2 detects on Linux. Assertions stay enabled.
const protocol_flags: Strings = &.{
    "-D_GNU_SOURCE",          "-DHAVE_ARPA_INET_H",            "-DHAVE_NETINET_IN_H",
    "-DHAVE_UNISTD_H",        "-DHAVE_ENDIAN_H",               "-DHAVE_BYTESWAP_H",
    "-DHAVE_CLOCK_GETTIME",   "-DHAVE_DECL_CLOCK_MONOTONIC=1", "-DHAVE_DECL_BE64TOH=1",
    "-DHAVE_DECL_BSWAP_64=1", "-DHAVE_EXPLICIT_BZERO",         "-UNDEBUG",
};

/// The object pools of a connection never shrink. src/net/small_block_allocator.zig replaces them.
const quic_flags: Strings = protocol_flags ++ @as(Strings, &.{"-DNOMEMPOOL"});

/// nghttp2 and nghttp3 bundle different versions of sfparse, so one needs other symbol names.
const sfparse_flags: Strings = renamed: {
    var flags: Strings = &.{};
    for ([_][]const u8{
        "parser_init",       "parser_param", "parser_dict",  "parser_list", "parser_item",
        "parser_inner_list", "unescape",     "base64decode", "pctdecode",
    }) |name| flags = flags ++ .{"-Dsfparse_" ++ name ++ "=nghttp3_sfparse_" ++ name};
    break :renamed flags;
};

const recipes = [_]Recipe{
    .{
        .name = "boringssl",
        .headers = &.{"include"},
        .private_headers = &.{"."},
        .sources = &.{ "crypto/", "ssl/", "gen/bcm/", "gen/crypto/", "third_party/fiat/asm/" },
        .excluded = &.{
            "_test.", "/test/", "-apple.",       "-win.", "-armv4", "-armv7", "-586-", "-x86-",
            "/cms/",  "/hrss/", "/trust_token/",
        },
        // The ciphers are in assembly language, so `-O2` would mainly make the build slower.
        .flags = &.{ "-Os", "-DNDEBUG", "-DBORINGSSL_IMPLEMENTATION" },
        .is_cxx = true,
    },
    .{
        .name = "zstd",
        .pkg_config = &.{"libzstd"},
        // The pinned archive has the library as a single file, and upstream's has lib/.
        .headers = &.{ ".", "lib" },
        .sources = &.{ "zstd.c", "lib/common/", "lib/compress/", "lib/decompress/" },
    },
    .{
        .name = "brotli",
        .pkg_config = &.{ "libbrotlienc", "libbrotlidec" },
        .headers = &.{"c/include"},
        .sources = &.{ "c/common/", "c/dec/", "c/enc/" },
        .excluded = &.{".cc"},
    },
    .{
        .name = "ngtcp2",
        .headers = &.{ "lib/includes", "crypto/includes" },
        .private_headers = &.{ "lib", "crypto" },
        .dependency = "boringssl",
        .sources = &.{ "lib/", "crypto/shared.c", "crypto/boringssl/" },
        .flags = quic_flags,
    },
    .{
        .name = "nghttp2",
        .pkg_config = &.{"libnghttp2"},
        .headers = &.{"lib/includes"},
        .sources = &.{"lib/"},
        .flags = protocol_flags,
    },
    .{
        .name = "nghttp3",
        .pkg_config = &.{"libnghttp3"},
        .headers = &.{"lib/includes"},
        .sources = &.{ "lib/nghttp3_", "lib/sfparse/sfparse.c" },
        .flags = quic_flags ++ sfparse_flags,
    },
    .{
        .name = "zlib",
        .pkg_config = &.{"zlib"},
        .headers = &.{"."},
        .sources = &.{
            "adler32.c", "crc32.c",    "deflate.c", "inffast.c",
            "inflate.c", "inftrees.c", "trees.c",   "zutil.c",
        },
    },
};

const cxx_flags: Strings =
    &.{ "-fno-exceptions", "-fno-rtti", "-fno-strict-aliasing", "-Werror=macro-redefined" };

/// A unity build compiles BoringSSL's files together, so that the C++ headers are not parsed 270
/// times. Files that define the same private name need different translation units. A file belongs
/// to the first unit that matches its path. If an update causes a redefinition, move one file.
const units = [_]Strings{
    &.{"/bcm.cc"},
    &.{ "/dsa.cc", "/rsa_asn1.cc", "/handshake_server.cc" },
    &.{ "/x509_vfy.cc", "/tls13_server.cc" },
    &.{ "/ssl_session.cc", "/tls13_client.cc" },
    &.{
        "/bio.cc",      "/socket.cc",     "/e_rc2.cc",
        "/dsa_asn1.cc", "/p_mlkem.cc",    "/md4.cc",
        "/pkcs7.cc",    "/name_print.cc", "/x509_vpm.cc",
    },
    &.{"crypto/"},
    &.{"ssl/"},
};

/// The parts of Zig's libc++ that BoringSSL calls. Zig would take a minute to compile all of it.
const libcxx_files: Strings =
    &.{ "algorithm.cpp", "new.cpp", "new_handler.cpp", "new_helpers.cpp", "verbose_abort.cpp" };

pub const Library = struct {
    recipe: Recipe,
    /// Null for a system library.
    compile: ?*Build.Step.Compile = null,
    headers: []const Build.LazyPath = &.{},

    pub fn addHeaders(self: Library, step: *Build.Step.TranslateC) void {
        for (self.headers) |path| step.addIncludePath(path);
        if (self.compile != null) return;
        for (self.recipe.pkg_config) |name| step.linkSystemLibrary(name, system_options);
    }

    pub fn link(self: Library, module: *Build.Module) void {
        // `linkLibrary` would also link all of libc++.
        if (self.compile) |compile| return module.addObjectFile(compile.getEmittedBin());
        for (self.recipe.pkg_config) |name| module.linkSystemLibrary(name, system_options);
    }

    pub fn install(self: Library, step: *Build.Step) void {
        step.dependOn(&step.owner.addInstallArtifact(self.compile orelse return, .{}).step);
    }

    const system_options: Build.Module.LinkSystemLibraryOptions = .{ .use_pkg_config = .force };
};

/// Declare the options and compile steps of all libraries. Exit if one has no sources.
pub fn addAll(b: *Build, target: Build.ResolvedTarget) []const Library {
    const is_unity = b.option(bool, "unity", "Compile BoringSSL as a unity build") orelse false;
    const all = b.graph.alloc(Library, recipes.len);
    for (all, recipes, 0..) |*library, recipe, index| {
        library.* = .{ .recipe = recipe };
        if (recipe.pkg_config.len > 0 and b.systemIntegrationOption(recipe.name, .{})) continue;
        const directory = b.option([]const u8, recipe.name, "Source directory") orelse
            std.process.fatal("missing option -D{s}: run build/zig_build.py", .{recipe.name});
        const root = b.graph.cwdRelativePath(directory);
        const module = createModule(b, target, recipe.is_cxx);
        const headers = b.graph.alloc(Build.LazyPath, recipe.headers.len);
        for (headers, recipe.headers) |*path, name| path.* = root.path(b, name);
        for (headers) |path| module.addIncludePath(path);
        for (recipe.private_headers) |name| module.addIncludePath(root.path(b, name));
        if (recipe.dependency) |name| {
            for (find(all[0..index], name).headers) |path| module.addIncludePath(path);
        }
        addSources(module, recipe, directory, is_unity) catch |err|
            std.process.fatal("cannot list the sources in {s}: {t}", .{ directory, err });
        const compile = b.addLibrary(.{ .name = recipe.name, .root_module = module });
        separateSections(compile);
        library.* = .{ .recipe = recipe, .compile = compile, .headers = headers };
    }
    return all;
}

pub fn find(all: []const Library, name: []const u8) Library {
    for (all) |library| if (std.mem.eql(u8, library.recipe.name, name)) return library;
    unreachable;
}

fn createModule(b: *Build, target: Build.ResolvedTarget, is_cxx: bool) *Build.Module {
    return b.createModule(.{
        .target = target,
        .optimize = .safe, // -O2, with the stack protector and _FORTIFY_SOURCE.
        .sanitize_c = .off,
        .strip = true,
        .pic = true,
        .omit_frame_pointer = true,
        .link_libc = true,
        .link_libcpp = is_cxx,
    });
}

/// Let the linker discard each unused function and variable.
fn separateSections(compile: *Build.Step.Compile) void {
    compile.link_function_sections = true;
    compile.link_data_sections = true;
}

fn addSources(module: *Build.Module, recipe: Recipe, directory: []const u8, is_unity: bool) !void {
    const b = module.owner;
    const root = b.graph.cwdRelativePath(directory);
    const path_map = b.fmt("-ffile-prefix-map={s}={s}", .{ directory, recipe.name });
    const common: Strings = &.{ "-fvisibility=hidden", "-Wno-everything", path_map };
    const flags = try concat(b, &.{ common, recipe.flags });
    const cxx = try concat(b, &.{ flags, cxx_flags, &.{"-std=c++17"} });
    var members: [units.len]std.ArrayList([]const u8) = @splat(.empty);
    for (try listSources(b, recipe, directory)) |path| {
        const is_cxx = std.mem.endsWith(u8, path, ".cc");
        if (is_cxx and is_unity) {
            try members[findUnit(path)].append(b.allocator, path);
        } else {
            const file = root.path(b, path);
            module.addCSourceFile(.{ .file = file, .flags = if (is_cxx) cxx else flags });
        }
    }
    if (!recipe.is_cxx) return;
    if (is_unity) for (members, 0..) |paths, index| {
        try addUnit(module, b.fmt("unit{d}", .{index}), paths.items, cxx);
    };
    module.addAfterIncludePath(b.graph.path(.zig_lib, "libcxx/src"));
    const libcxx: Strings = &.{ "-std=c++23", "-D_LIBCPP_BUILDING_LIBRARY" };
    try addUnit(module, "libcxx", libcxx_files, try concat(b, &.{ flags, cxx_flags, libcxx }));
}

fn findUnit(path: []const u8) usize {
    for (units, 0..) |unit, index| if (containsAny(path, unit)) return index;
    std.process.fatal("no translation unit matches {s}", .{path});
}

/// Compile `paths`, which are relative to an include directory, as one C++ translation unit. It is
/// a step of its own, because Zig uses a single CPU for the files of one step on a small host.
fn addUnit(module: *Build.Module, name: []const u8, paths: Strings, flags: Strings) !void {
    const b = module.owner;
    var text: std.ArrayList(u8) = .empty;
    for (paths) |path| try text.print(b.allocator, "#include \"{s}\"\n", .{path});
    const file = b.addWriteFiles().add(b.fmt("{s}.cc", .{name}), text.items);
    const unit = createModule(b, module.resolved_target.?, true);
    unit.include_dirs = try module.include_dirs.clone(b.allocator);
    unit.addCSourceFile(.{ .file = file, .flags = flags });
    const object = b.addObject(.{ .name = name, .root_module = unit });
    separateSections(object);
    module.addObjectFile(object.getEmittedBin());
}

/// Return the files to compile, sorted so that the build is reproducible.
fn listSources(b: *Build, recipe: Recipe, directory: []const u8) !Strings {
    const io = b.graph.io;
    b.graph.poisonCache(); // Zig does not track the listing.
    var root = try std.Io.Dir.cwd().openDir(io, directory, .{ .iterate = true });
    defer root.close(io);
    var walker = try root.walk(b.allocator);
    defer walker.deinit();
    var paths: std.ArrayList([]const u8) = .empty;
    while (try walker.next(io)) |entry| {
        if (isCompiled(recipe, entry.path)) try paths.append(b.allocator, b.dupe(entry.path));
    }
    std.mem.sort([]const u8, paths.items, {}, isBefore);
    return paths.items;
}

fn isCompiled(recipe: Recipe, path: []const u8) bool {
    const is_source = for ([_][]const u8{ ".c", ".cc", ".S" }) |extension| {
        if (std.mem.endsWith(u8, path, extension)) break true;
    } else false;
    if (!is_source or containsAny(path, recipe.excluded)) return false;
    for (recipe.sources) |prefix| if (std.mem.startsWith(u8, path, prefix)) return true;
    return false;
}

fn containsAny(path: []const u8, parts: Strings) bool {
    for (parts) |part| if (std.mem.indexOf(u8, path, part) != null) return true;
    return false;
}

fn isBefore(_: void, left: []const u8, right: []const u8) bool {
    return std.mem.lessThan(u8, left, right);
}

fn concat(b: *Build, lists: []const Strings) !Strings {
    return std.mem.concat(b.allocator, []const u8, lists);
}
