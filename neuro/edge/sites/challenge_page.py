"""The page of the proof-of-work challenge, and the keys that sign its puzzles.

zig/src/rules/access/challenge.zig issues the puzzles and verifies the passes. The page does not
depend on the client, because its script reads the puzzle from a cookie. It loads nothing and needs
no input.
"""

from __future__ import annotations

import hmac
from typing import TYPE_CHECKING, Final

from neuro.abi import constants
from neuro.edge.sites.navigation_retry import RETRY_SCRIPT, Mode, make_security_policy, render_head

if TYPE_CHECKING:
    from collections.abc import Sequence

_KEY_COUNT: Final = constants.CHALLENGE_KEY_COUNT
_KEY_BYTES: Final = 16

# The script has its own SHA-256 (FIPS 180-4), because `crypto.subtle` is unavailable without HTTPS
# and is slow for short messages. The message is one block: the puzzle's MAC and a counter.
_SOLVER: Final = """
"use strict";
const primes = [];
for (let n = 2; primes.length < 64; n++) if (primes.every((p) => n % p)) primes.push(n);
const K = Int32Array.from(primes, (p) => (Math.cbrt(p) % 1) * 2 ** 32);
const H = Int32Array.from(primes.slice(0, 8), (p) => (Math.sqrt(p) % 1) * 2 ** 32);
const w = new Int32Array(64);
const rotate = (x, n) => (x >>> n) | (x << (32 - n));
const show = (text) => (document.getElementById("status").textContent = text);
const isForm = document.documentElement.dataset.retry === "never";
const puzzle = (/^(?:.*; )?neurocache_puzzle=([0-9a-f]{80})/.exec(document.cookie) || [])[1];

function countZeroBits(counter) {
  w[4] = counter;
  for (let i = 16; i < 64; i++) {
    const x = w[i - 15], y = w[i - 2];
    w[i] = w[i - 16] + (rotate(x, 7) ^ rotate(x, 18) ^ (x >>> 3)) +
      w[i - 7] + (rotate(y, 17) ^ rotate(y, 19) ^ (y >>> 10));
  }
  let a = H[0], b = H[1], c = H[2], d = H[3], e = H[4], f = H[5], g = H[6], h = H[7];
  for (let i = 0; i < 64; i++) {
    const t = h + (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) + (e & f ^ ~e & g) + K[i] + w[i];
    const u = (rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + (a & b ^ a & c ^ b & c);
    h = g; g = f; f = e; e = (d + t) | 0; d = c; c = b; b = a; a = (t + u) | 0;
  }
  return Math.clz32(a + H[0]);
}

function search(counter) {
  const difficulty = parseInt(puzzle.slice(0, 2), 16), pauseAt = Date.now() + 50;
  while (countZeroBits(counter) < difficulty) {
    if (++counter % 1024 === 0 && Date.now() > pauseAt) return setTimeout(search, 0, counter);
  }
  const pass = puzzle + counter.toString(16).padStart(8, "0");
  document.cookie = `neurocache_pass=${pass}; path=/; max-age=86400; samesite=lax`;
  // This copy is also sent with forms and frames of other sites. It needs HTTPS.
  document.cookie = `neurocache_pass_secure=${pass}; path=/; max-age=86400; samesite=none; secure`;
  // A download leaves this page open.
  show("The check is complete." + (isForm ? " Please go back and send the form again." : ""));
  retry();
}

function isLooping() {
  try {
    const times = JSON.parse(sessionStorage.neurocache_challenges || "[]");
    const recent = [...times.filter((time) => time > Date.now() - 60000), Date.now()];
    sessionStorage.neurocache_challenges = JSON.stringify(recent);
    return recent.length > 5;
  } catch {
    return false;
  }
}

// The Refresh header is only for browsers without JavaScript.
let solves = false;
onload = () => setTimeout(() => {
  stop();
  if (solves) search(0);
});

if (!puzzle) {
  show("This check needs cookies. Please allow them for this site.");
} else if (isLooping()) {
  show("The check has failed several times. Please try again in a minute.");
} else {
  show("This takes a few seconds." + (isForm ? "" : " The page will then load automatically."));
  for (let i = 0; i < 4; i++) w[i] = parseInt(puzzle.slice(48 + 8 * i, 56 + 8 * i), 16);
  w[5] = 1 << 31;
  w[15] = 160;
  solves = true;
}
"""
_SCRIPT: Final = _SOLVER + RETRY_SCRIPT
_CONTENT: Final = """\
<p>This site uses a short computation to protect itself from automated traffic.</p>{notice}
<p id="status" role="status"></p><noscript><p>{without_script}</p></noscript></main>
<script>{script}</script></html>
"""
CONTENT_SECURITY_POLICY: Final = make_security_policy(_SCRIPT)


def render_page(mode: Mode, wait_s: int | None) -> str:
    """Return the HTML.

    Args:
        wait_s: The wait that admits a client without JavaScript, if any.
    """
    if wait_s is None:
        text = "Please enable JavaScript and cookies to continue."
    elif mode is Mode.NEVER:
        text = f"Please wait {wait_s} seconds, go back and send the form again."
    else:
        text = f"Without JavaScript, please wait. This page will reload in {wait_s} seconds."
    notice = "<p><strong>Your form has not been sent.</strong></p>" if mode is Mode.NEVER else ""
    content = _CONTENT.format(notice=notice, without_script=text, script=_SCRIPT)
    return render_head(mode, "Checking your browser") + content


def derive_keys(secrets: Sequence[bytes]) -> bytes:
    """Return the engine's signing keys for one or more secrets, newest first."""
    keys = [hmac.digest(secret, b"challenge", "sha256")[:_KEY_BYTES] for secret in secrets]
    return b"".join((keys + keys[-1:] * _KEY_COUNT)[:_KEY_COUNT])
