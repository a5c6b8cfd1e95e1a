import { defineConfig } from "vite";

// Asset URLs are relative, so that the dashboard also works under a path prefix of a proxy. Nothing
// is inlined because the admin port's Content-Security-Policy only allows same-origin files.
export default defineConfig({
  base: "./",
  build: {
    outDir: "../neuro/server/admin/static",
    emptyOutDir: true,
    assetsInlineLimit: 0,
    modulePreload: false,
    target: "es2022",
    rolldownOptions: { checks: { pluginTimings: false, moduleLevelDirective: false } },
  },
});
