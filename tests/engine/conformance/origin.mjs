// Runs the suite's own origin server on loopback only, on a port that the kernel chooses.
//
// The first argument is the suite's server module, of which only the listen address is changed.
// The server prints its address and exits when its standard input closes, so that it cannot
// outlive its parent.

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
