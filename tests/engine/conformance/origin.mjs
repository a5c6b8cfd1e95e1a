// Runs the suite's own origin server on loopback only, on a port that the kernel chooses.
//
// Owns: where that server listens; the first argument is the suite's server module. Never: what it
// answers. The server prints its address and ends with its standard input, so that it cannot
// outlive whoever started it.

import net from 'node:net'
import process from 'node:process'
import { pathToFileURL } from 'node:url'

const listen = net.Server.prototype.listen
net.Server.prototype.listen = function (port, ...rest) {
  return listen.call(this, Number(port), '127.0.0.1', ...rest.filter(item => typeof item === 'function'))
}

process.stdin.resume()
process.stdin.on('end', () => process.exit(0))
await import(pathToFileURL(process.argv[2]))
