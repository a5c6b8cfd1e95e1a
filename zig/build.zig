//! Builds the engine, its libraries and the launcher, and runs their checks and tests.
//!
//! build/zig_build.py fetches the libraries' sources and passes their locations as options. Run it
//! with `--help` to list the steps. See docs/development/decisions/0002-build-chain.md.

const std = @import("std");
const Build = std.Build;
const Module = Build.Module;
const libraries = @import("libraries.zig");

pub fn build(b: *Build) void {
    const optimize = b.standardOptimizeOption(.{});
    const filters = b.option(
        []const []const u8,
        "test-filter",
        "Run only the tests whose name contains this text",
    ) orelse &.{};
    const project = Project.init(b);

    const archives = b.step("libraries", "Build lib/*.a, which the engine is linked with");
    for (project.libraries) |library| library.install(archives);
    addEngine(project, b.step("engine", "Build lib/engine.o for the Python extension"), optimize);
    addInstall(b.step("launcher", "Build bin/launcher"), "launcher", createLauncher(project));

    const check = b.step("check", "Check types, formatting and the layouts of the C ABI");
    addChecks(project, check);
    b.default_step = check;

    const tests = b.step("test", "Run the tests in src and test/*_test.zig");
    addTests(tests, "unit", project.createEngine(.{ .optimize = optimize }), filters);
    const integration = project.createProgram("test/tests.zig", .{ .optimize = optimize });
    addTests(tests, "integration", integration, filters);

    const race = b.step("race", "Run test/*_race.zig under ThreadSanitizer");
    const races = project.createProgram("test/races.zig", .{ .sanitize_thread = true });
    addTests(race, "race", races, filters);

    const description = b.step("describe", "Build bin/describe, which prints Python's interface");
    const unlinked: Variant = .{ .optimize = .debug, .links_libraries = false };
    addInstall(description, "describe", project.createProgram("describe.zig", unlinked));

    addInstall(b.step("fuzzer", "Build bin/fuzz"), "fuzz", createFuzzer(project));

    // Symbols would double the time of an optimized build. The debug build replays its seeds.
    const sim = project.createLinked("sim.zig", .{
        .optimize = optimize,
        .strip = optimize != .debug,
        .is_for_host_cpu = true,
    });
    addInstall(b.step("sim", "Build bin/sim-MODE"), b.fmt("sim-{t}", .{optimize}), sim);
}

const Variant = struct {
    optimize: std.builtin.Optimize = .safe,
    sanitize_thread: bool = false,
    fuzz: bool = false,
    strip: bool = false,
    is_for_host_cpu: bool = false,
    links_libraries: bool = true,
};

/// The C libraries and their translated headers, which all modules share.
const Project = struct {
    b: *Build,
    target: std.Target.Query,
    libraries: []const libraries.Library,
    bindings: Build.LazyPath,

    fn init(b: *Build) Project {
        var target = b.standardTargetOptionsQueryOnly(.{});
        if (target.cpu_model == .determined_by_arch_os) target.cpu_model = .baseline;
        const resolved = b.resolveTargetQuery(target);
        const all = libraries.addAll(b, resolved);
        const bindings = translate(b, "src/c.h", resolved, all);
        return .{ .b = b, .target = target, .libraries = all, .bindings = bindings };
    }

    fn createModule(self: Project, root: ?[]const u8, variant: Variant) *Module {
        const b = self.b;
        // The debug backend cannot encode the `crc32` instruction for the baseline CPU.
        const is_native = variant.is_for_host_cpu or variant.optimize == .debug;
        const host = b.graph.host.result.cpu.arch;
        var target = self.target;
        if (is_native and (target.cpu_arch orelse host) == host) target.cpu_model = .native;
        return b.createModule(.{
            .root_source_file = if (root) |path| b.path(path) else null,
            .target = b.resolveTargetQuery(target),
            .optimize = variant.optimize,
            .sanitize_thread = variant.sanitize_thread,
            .fuzz = variant.fuzz,
            .strip = variant.strip,
            .link_libc = true,
        });
    }

    fn createWithBindings(self: Project, root: []const u8, variant: Variant) *Module {
        const module = self.createModule(root, variant);
        module.addAnonymousImport("c", .{ .root_source_file = self.bindings });
        self.addHeaderText(module);
        return module;
    }

    /// The header is part of the interface's digest (src/interface/description.zig).
    fn addHeaderText(self: Project, module: *Module) void {
        const header = self.b.path("include/neurocache.h");
        module.addAnonymousImport("neurocache.h", .{ .root_source_file = header });
    }

    fn createEngine(self: Project, variant: Variant) *Module {
        return self.createLinked("src/root.zig", variant);
    }

    fn createLinked(self: Project, root: []const u8, variant: Variant) *Module {
        const module = self.createWithBindings(root, variant);
        if (variant.links_libraries) for (self.libraries) |library| library.link(module);
        return module;
    }

    /// Create a module that imports the engine as `neurocache`.
    fn createProgram(self: Project, root: []const u8, variant: Variant) *Module {
        const module = self.createModule(root, variant);
        module.addImport("neurocache", self.createEngine(variant));
        return module;
    }
};

fn translate(
    b: *Build,
    header: []const u8,
    target: Build.ResolvedTarget,
    used: []const libraries.Library,
) Build.LazyPath {
    const step = b.addTranslateC(.{
        .root_source_file = b.path(header),
        .target = target,
        .optimize = .debug,
    });
    step.addIncludePath(b.path("include"));
    for (used) |library| library.addHeaders(step);
    return step.getOutput();
}

/// Build the engine with function names for backtraces, but without debug information, which is
/// slow to generate and contains paths.
fn addEngine(project: Project, step: *Build.Step, optimize: std.builtin.Optimize) void {
    const b = project.b;
    const module = project.createModule("src/root.zig", .{ .optimize = optimize, .strip = true });
    module.pic = true;
    module.stack_check = false;
    // Zig keeps the names unless every module is stripped. The bindings have almost no code.
    module.addAnonymousImport("c", .{ .root_source_file = project.bindings, .strip = false });
    project.addHeaderText(module);
    const engine = b.addObject(.{ .name = "engine", .root_module = module });

    const script = b.addWriteFiles().add("strip.ld", "SECTIONS { /DISCARD/ : { *(.debug_*) } }");
    const strip = b.addSystemCommand(&.{ b.graph.zig_exe, "ld.lld", "--relocatable" });
    strip.addPrefixedFileArg("--script=", script);
    strip.addFileArg(engine.getEmittedBin());
    const object = strip.addPrefixedOutputFileArg("--output=", "engine.o");
    step.dependOn(&b.addInstallLibFile(object, "engine.o").step);
}

/// Create the first part of the single binary, which unpacks and starts the rest.
fn createLauncher(project: Project) *Module {
    const module = project.createModule("launcher/main.zig", .{ .strip = true });
    const zstd = libraries.find(project.libraries, "zstd");
    const bindings = translate(project.b, "launcher/c.h", module.resolved_target.?, &.{zstd});
    module.addAnonymousImport("c", .{ .root_source_file = bindings });
    zstd.link(module);
    return module;
}

fn addChecks(project: Project, step: *Build.Step) void {
    const b = project.b;
    // Nothing uses the output of these steps, so Zig only analyzes the code.
    const debug: Variant = .{ .optimize = .debug, .links_libraries = false };
    inline for (.{ "src/root.zig", "fuzz.zig", "sim.zig" }) |root| {
        const module = project.createWithBindings(root, debug);
        const name = std.fs.path.stem(root);
        step.dependOn(&b.addObject(.{ .name = name, .root_module = module }).step);
    }
    inline for (.{ "src/root.zig", "test/tests.zig", "test/races.zig" }) |root| {
        const is_engine = comptime std.mem.startsWith(u8, root, "src/");
        const module =
            if (is_engine) project.createEngine(debug) else project.createProgram(root, debug);
        step.dependOn(&b.addTest(.{ .root_module = module }).step);
    }

    const paths = b.pathList(&.{"."});
    step.dependOn(&b.addFmt(.{ .paths = paths, .check = true }).step);

    const abi = project.createModule(null, .{});
    abi.addIncludePath(b.path("include"));
    abi.addCSourceFiles(.{
        .files = &.{ "test/abi_check.c", "test/engine_abi_check.c" },
        .flags = &.{ "-std=c11", "-Wall", "-Wextra", "-Werror" },
    });
    const assertions = b.addLibrary(.{ .name = "abi", .root_module = abi });
    assertions.getEmittedBin().addStepDependencies(step);
}

fn addTests(step: *Build.Step, name: []const u8, root: *Module, filters: []const []const u8) void {
    const b = step.owner;
    const program = b.addTest(.{ .name = name, .root_module = root, .filters = filters });
    const run = b.addRunArtifact(program);
    // The tests use threads, sockets and files, so an earlier result cannot be reused.
    run.has_side_effects = true;
    step.dependOn(&run.step);
}

fn addInstall(step: *Build.Step, name: []const u8, root: *Module) void {
    const b = step.owner;
    const program = b.addExecutable(.{ .name = name, .root_module = root });
    step.dependOn(&b.addInstallArtifact(program, .{}).step);
}

/// Instrument fuzz.zig as a separate object, so that Zig's own fuzzer is not linked.
fn createFuzzer(project: Project) *Module {
    const b = project.b;
    const targets = project.createWithBindings("fuzz.zig", .{ .fuzz = true, .strip = true });
    const module = project.createModule(null, .{ .strip = true });
    module.addObject(b.addObject(.{ .name = "targets", .root_module = targets }));
    module.addCSourceFile(.{ .file = b.path("test/coverage_hooks.c") });
    return module;
}
