#!/usr/bin/env bash
# Tests the Debian package's lifecycle in a clean Debian without Python, as root. try_file.sh tests the single binary.
# systemd cannot run in a chroot, so systemd-analyze checks the unit, and its ExecStart is run as the unit's user.
#
#     packaging/try_package.sh [SUITE]      # after `make deb`; default trixie (13), or bookworm (12)
set -euo pipefail
cd "$(dirname "$0")/.."
source packaging/clean_root.sh

shopt -s nullglob
packages=(dist/neurocache_*.deb)
((${#packages[@]} == 1)) || fail "expected exactly one package in dist, found ${#packages[@]}: run \`make deb\`"
enter_clean_root "${1:-trixie}"
cp "${packages[0]}" "$root/srv/try/neurocache.deb"
as_node=("${inside[@]}" setpriv --reuid=neurocache --regid=neurocache --clear-groups)

start_node() {
    local command
    command=$(sed -n 's/^ExecStart=//p' "$root/usr/lib/systemd/system/neurocache.service")
    # What systemd does for StateDirectory= and StateDirectoryMode=.
    "${inside[@]}" install --directory --owner=neurocache --group=neurocache --mode=0700 /var/lib/neurocache
    # shellcheck disable=SC2086  # the command line of the unit is words
    "${as_node[@]}" env STATE_DIRECTORY=/var/lib/neurocache $command 2>"$root/srv/try/log" &
    node=$!
    for _ in {1..600}; do
        "${inside[@]}" neurocache ctl health >/dev/null 2>&1 && return
        kill -0 "$node" 2>/dev/null || break
        sleep 0.2
    done
    cat "$root/srv/try/log" >&2
    fail "the node is not ready"
}

stop_node() {
    kill -TERM "$node"
    wait "$node" || fail "the node exited with status $?"
}

say "install"
expect "the cache gets" "${inside[@]}" sh -c 'dpkg --install /srv/try/neurocache.deb 2>&1'
expect neurocache "${inside[@]}" getent passwd neurocache
expect "_NEUROCACHE_COMPLETE" "${inside[@]}" cat /usr/share/bash-completion/completions/neurocache
systemd-analyze verify --man=no --recursive-errors=no --root="$root" neurocache.service
printf 'ok: systemd-analyze verify\n'

say "start, restart"
start_node
expect "" "${as_node[@]}" neurocache ctl put colour blue
stop_node
start_node
expect blue "${as_node[@]}" neurocache ctl get colour
expect "ready at" "${inside[@]}" neurocache doctor --config /etc/neurocache/config.toml

say "upgrade with an edited configuration"
sed -i 's/^cache_size = .*/cache_size = "96MiB"/' "$root/etc/neurocache/config.toml"
"${inside[@]}" dpkg --install /srv/try/neurocache.deb
stop_node
start_node
expect blue "${as_node[@]}" neurocache ctl get colour
expect 96MiB "${inside[@]}" neurocache config show --config /etc/neurocache/config.toml
stop_node

say "remove, then purge"
"${inside[@]}" dpkg --remove neurocache
[[ ! -e $root/usr/bin/neurocache && ! -e $root/usr/lib/neurocache ]] || fail "remove left the binary installed"
[[ -e $root/var/lib/neurocache/node-1 && -e $root/etc/neurocache/config.toml ]] || fail "remove deleted the data or the configuration"
"${inside[@]}" dpkg --purge neurocache
[[ ! -e $root/var/lib/neurocache && ! -e $root/etc/neurocache ]] || fail "purge left data or configuration behind"
printf 'ok: remove kept the data, and purge deleted it\n'
say "all checks passed on ${1:-trixie}"
