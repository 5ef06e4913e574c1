import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { defineConfig, type Plugin } from "vite";

/** The licences that code in the bundle may have. */
const PERMITTED = new Set(["MIT", "ISC", "0BSD", "BSD-2-Clause", "BSD-3-Clause", "Apache-2.0", "Unlicense"]);

const LICENSES = "licenses.txt";

/** Refuses a bundle with code under another licence, and writes the `.gz` files that node/interface/api/build.rs embeds. */
function finish(): Plugin {
  return {
    name: "godwit-finish",
    writeBundle({ dir = "dist" }) {
      const headings = readFileSync(join(dir, LICENSES), "utf8").match(/^## \S+ - \d.*$/gm) ?? [];
      if (headings.length === 0) this.error(`${LICENSES} lists no packages`);
      for (const heading of headings) {
        if (!PERMITTED.has(/\((.*)\)$/.exec(heading)?.[1] ?? "")) this.error(`licence not permitted: ${heading}`);
      }
      for (const entry of readdirSync(dir, { recursive: true, withFileTypes: true })) {
        const path = join(entry.parentPath, entry.name);
        if (entry.isFile()) writeFileSync(`${path}.gz`, gzipSync(readFileSync(path), { level: 9 }));
      }
    },
  };
}

export default defineConfig({
  plugins: [finish()],
  build: {
    license: { fileName: LICENSES },
    assetsInlineLimit: 0,
    reportCompressedSize: false,
    // Libraries mark their modules with "use client", which matters only to servers that render.
    rolldownOptions: { onLog: (level, log, report) => log.code === "MODULE_LEVEL_DIRECTIVE" || report(level, log) },
  },
  server: { proxy: { "/v1": { target: process.env.GODWIT_URL ?? "http://127.0.0.1:4180", secure: false } } },
});
