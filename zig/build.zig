//! Checks, tests, fuzzer and simulation of the engine; see `zig build --help`.
//!
//! build/zig_archive.py compiles the archive for the Python extension, so that a first start need
//! not compile the build runner; see docs/development/decisions/0002-build-chain.md.

const std = @import("std");
const Build = std.Build;
const Module = Build.Module;

pub fn build(b: *Build) void {
    const optimize = b.standardOptimizeOption(.{});
    const filters = b.option(
        []const []const u8,
        "test-filter",
        "Run only the tests whose name contains this text",
    ) orelse &.{};
    const project = Project.init(b);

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
};

/// The C libraries and their translated headers, which all modules share.
const Project = struct {
    b: *Build,
    bindings: Build.LazyPath,
    /// Paths of the libraries in link order, one per line.
    libraries: []const u8,

    fn init(b: *Build) Project {
        const python = b.option([]const u8, "python", "Interpreter that fetches the C libraries");
        const script = b.fmt("{f}/../build/protocol_libraries.py", .{b.root});
        b.graph.poisonCache();
        const listing = b.run(&.{ python orelse "python3", script, b.graph.zig_exe });
        const includes, const libraries = std.mem.cut(u8, listing, "\n\n").?;
        const headers = b.addTranslateC(.{
            .root_source_file = b.path("src/c.h"),
            .target = b.resolveTargetQuery(.{ .os_tag = .linux, .abi = .gnu }),
            .optimize = .debug,
        });
        var paths = std.mem.tokenizeScalar(u8, includes, '\n');
        while (paths.next()) |path| headers.addIncludePath(b.graph.cwdRelativePath(path));
        return .{ .b = b, .bindings = headers.getOutput(), .libraries = libraries };
    }

    fn createModule(self: Project, root: ?[]const u8, variant: Variant) *Module {
        const b = self.b;
        // The debug backend cannot encode the `crc32` instruction for the baseline CPU.
        const is_native = variant.is_for_host_cpu or variant.optimize == .debug;
        return b.createModule(.{
            .root_source_file = if (root) |path| b.path(path) else null,
            .target = b.resolveTargetQuery(.{
                .cpu_model = if (is_native) .native else .baseline,
            }),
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
        return module;
    }

    fn createEngine(self: Project, variant: Variant) *Module {
        return self.createLinked("src/root.zig", variant);
    }

    fn createLinked(self: Project, root: []const u8, variant: Variant) *Module {
        const module = self.createWithBindings(root, variant);
        var paths = std.mem.tokenizeScalar(u8, self.libraries, '\n');
        while (paths.next()) |path| module.addObjectFile(self.b.graph.cwdRelativePath(path));
        return module;
    }

    /// Create a module that imports the engine as `neurocache`.
    fn createProgram(self: Project, root: []const u8, variant: Variant) *Module {
        const module = self.createModule(root, variant);
        module.addImport("neurocache", self.createEngine(variant));
        return module;
    }
};

fn addChecks(project: Project, step: *Build.Step) void {
    const b = project.b;
    // Nothing uses the output of these steps, so Zig only analyzes the code.
    const debug: Variant = .{ .optimize = .debug };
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
