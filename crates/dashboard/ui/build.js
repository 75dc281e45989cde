// Writes dist/, which is committed so that the program builds without Node.js, and the types of the API.
// With `--check`, it fails instead if dist/ is not what the source gives.
// BUNDLE names another directory than dist/, for tests that serve it in the place of the program's.

import { mkdir, readdir, readFile, rm, writeFile } from 'node:fs/promises';
import { basename } from 'node:path';
import { build } from 'esbuild';
import { compile } from 'json-schema-to-typescript';

// Each of these is a file of its own. It changes only with its version, and a page loads it when it needs it.
const LIBRARIES = {
  'preact.js': {
    packages: ['preact', 'preact/hooks', 'preact/jsx-runtime'],
    contents: `export { createContext, Fragment, render } from 'preact'; export * from 'preact/hooks';
      export { jsx, jsxs } from 'preact/jsx-runtime';`,
  },
  'uplot.js': { packages: ['uplot'], contents: `export { default } from 'uplot';` },
  'dagre.js': { packages: ['@dagrejs/dagre'], contents: `export { Graph, layout } from '@dagrejs/dagre';` },
  'diff.js': { packages: ['diff'], contents: `export { diffLines, diffWordsWithSpace } from 'diff';` },
};
// Small libraries that every page needs are part of app.js, which saves a request.
const INLINED = ['eventsource-parser/stream', '@tanstack/preact-query', '@tanstack/query-core'];
const OPTIONS = { bundle: true, minify: true, format: 'esm', target: 'es2023', legalComments: 'none', write: false };

const { BUNDLE: directory = 'dist' } = process.env;

const readJson = async (path) => JSON.parse(await readFile(path, 'utf8'));

const beside = {
  name: 'files beside the bundle',
  setup: ({ onResolve }) => {
    onResolve({ filter: /\/settings\.js$/ }, () => ({ path: './settings.js', external: true }));
    onResolve({ filter: /^[^.]/ }, ({ path }) => {
      if (INLINED.includes(path)) return undefined;
      const [file] = Object.entries(LIBRARIES).find(([, { packages }]) => packages.includes(path)) ?? [];
      return file ? { path: `./${file}`, external: true } : { errors: [{ text: `add ${path} to LIBRARIES` }] };
    });
  },
};

// What deploy/dist/sbom.py needs to know about the libraries, on a machine that has not installed them.
async function describeLibraries() {
  const { packages } = await readJson('package-lock.json');
  const bundled = Object.entries(packages).filter(([path, { dev }]) => path && !dev);
  const describe = async ([path, { version, license }]) => {
    const text = await readFile(`${path}/LICENSE`, 'utf8');
    return { name: path.replace('node_modules/', ''), version, license, text };
  };
  return `${JSON.stringify(await Promise.all(bundled.map(describe)), null, 2)}\n`;
}

async function bundle() {
  const entryPoints = { app: './src/app.tsx', reader: './src/reader.ts' };
  const builds = await Promise.all([
    build({ ...OPTIONS, entryPoints, outdir: 'dist', plugins: [beside] }),
    build({ ...OPTIONS, entryPoints: ['./src/style.css'], outdir: 'dist', target: 'chrome120' }),
    ...Object.entries(LIBRARIES).map(([outfile, { contents }]) =>
      build({ ...OPTIONS, stdin: { contents, resolveDir: '.' }, outfile }),
    ),
  ]);
  const files = builds.flatMap(({ outputFiles }) => outputFiles).map(({ path, text }) => [basename(path), text]);
  return new Map([...files, ['libraries.json', await describeLibraries()]]);
}

async function writeTypes() {
  const { components } = await readJson('../../api/openapi.json');
  const properties = Object.fromEntries(
    Object.keys(components.schemas).map((name) => [name, { $ref: `#/components/schemas/${name}` }]),
  );
  const options = { additionalProperties: false, format: false };
  await writeFile('src/api.generated.ts', await compile({ components, properties }, 'Schemas', options));
}

await writeTypes();
const files = await bundle();
await mkdir(directory, { recursive: true });
for (const name of new Set([...files.keys(), ...(await readdir(directory))])) {
  const path = `${directory}/${name}`;
  if (files.get(name) === (await readFile(path, 'utf8').catch(() => null))) continue;
  if (process.argv.includes('--check')) {
    console.error(`crates/dashboard/ui/${path} is out of date: run \`make generate\``);
    process.exitCode = 1;
  } else {
    await (files.has(name) ? writeFile(path, files.get(name)) : rm(path));
  }
}
