// Builds dist/. With --check, writes nothing and fails if dist/ differs from a fresh build.

import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { build } from "esbuild";

process.chdir(import.meta.dirname);

const { outputFiles, metafile } = await build({
  absWorkingDir: import.meta.dirname,
  entryPoints: [
    { in: "src/main.tsx", out: "console" },
    { in: "src/styles/index.css", out: "console" },
  ],
  outdir: "dist",
  bundle: true,
  minify: true,
  target: "es2022",
  metafile: true,
  write: false,
  banner: { js: "/* Third-party licenses: licenses.txt */" },
});

/** The license texts of the packages that are in the bundle. */
function licenses() {
  const names = Object.keys(metafile.inputs).flatMap(
    (path) => /^node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1] ?? [],
  );
  const texts = [...new Set(names)].sort().map((name) => {
    const { version } = JSON.parse(readFileSync(`node_modules/${name}/package.json`, "utf8"));
    return `${name} ${version}\n\n${readFileSync(`node_modules/${name}/LICENSE`, "utf8").trim()}\n`;
  });
  return ["The Sprawl console includes the following software.\n", ...texts].join("\n---\n\n");
}

const files = new Map([["licenses.txt", licenses()]]);
for (const file of outputFiles) files.set(basename(file.path), file.text);
for (const name of readdirSync("static")) files.set(name, readFileSync(`static/${name}`, "utf8"));

if (process.argv.includes("--check")) {
  const present = new Map(
    readdirSync("dist").map((name) => [name, readFileSync(`dist/${name}`, "utf8")]),
  );
  const names = new Set([...files.keys(), ...present.keys()]);
  const stale = [...names].filter((name) => files.get(name) !== present.get(name));
  if (stale.length > 0) {
    console.error(`dist is out of date (${stale.join(", ")}); run make console`);
    process.exit(1);
  }
} else {
  rmSync("dist", { recursive: true, force: true });
  mkdirSync("dist");
  for (const [name, text] of files) writeFileSync(`dist/${name}`, text);
}
