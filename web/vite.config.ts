import { defineConfig } from "vite";

// Asset URLs are relative, so that the dashboard also works under a path prefix of a proxy. Nothing
// is inlined because the admin port's Content-Security-Policy only allows same-origin files.
//
// All code is in one script. If a part were loaded on demand, an open dashboard would break when
// the node restarts at that moment, or when an upgrade has renamed the part.
export default defineConfig({
  base: "./",
  build: {
    outDir: "../neuro/server/admin/static",
    emptyOutDir: true,
    assetsInlineLimit: 0,
    chunkSizeWarningLimit: 1200,
    target: "es2022",
    rolldownOptions: {
      checks: { pluginTimings: false, moduleLevelDirective: false },
      output: { codeSplitting: false },
    },
  },
});
