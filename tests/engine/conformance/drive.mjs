// Runs the suite's tests against a base URL and prints each verdict, as the suite itself words it.
//
// This script locates the suite's runner and scoring function, whose paths differ between versions.
// The suite itself decides what passes.
//
// Arguments: directory of the suite, base URL, tests at a time, ids of the tests to run (none: all).

import fs from 'node:fs'
import { createRequire } from 'node:module'
import path from 'node:path'
import process from 'node:process'
import { pathToFileURL } from 'node:url'

const [root, base, chunkSize, ...ids] = process.argv.slice(2)
const load = name => import(pathToFileURL(path.join(root, name)))
const engine = fs.existsSync(path.join(root, 'test-engine')) ? 'test-engine' : '.'
const verdicts = fs.existsSync(path.join(root, engine, 'lib/results.mjs')) ? 'lib/results.mjs' : 'lib/display.mjs'

const suites = [...(await load('tests/index.mjs')).default]
// As the suite's own command line does: this one is listed apart.
if (engine === '.') suites.push((await load('tests/surrogate-control.mjs')).default)

// A test counts only where those that it depends on pass.
const tests = new Map(suites.flatMap(suite => suite.tests).map(test => [test.id, test]))
for (const id of ids) { // also over what is added here
  for (const other of tests.get(id).depends_on ?? []) if (!ids.includes(other)) ids.push(other)
}

const chosen = ids.length === 0
  ? suites
  : suites.map(suite => ({ ...suite, tests: suite.tests.filter(test => ids.includes(test.id)) }))

const { runTests, getResults } = await load(`${engine}/client/runner.mjs`)
const { determineTestResult } = await load(`${engine}/${verdicts}`)
const client = engine === '.' ? createRequire(path.join(root, 'cli.mjs'))('node-fetch') : globalThis.fetch

const log = console.log
console.log = () => {} // the suite prints its warnings to standard output
await runTests(chosen, client, false, base, Number(chunkSize))
console.log = log

const results = getResults()
const rows = []
for (const suite of suites) {
  for (const test of suite.tests) {
    if (!(test.id in results)) continue
    rows.push({
      id: test.id,
      suite: suite.name,
      name: test.name,
      kind: test.kind || 'required',
      sign: determineTestResult(suites, test.id, results)[2],
      detail: results[test.id] === true ? '' : String(results[test.id][1])
    })
  }
}
// Idle connections would keep the process.
process.stdout.write(JSON.stringify(rows), () => process.exit(0))
