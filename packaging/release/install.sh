#!/bin/sh
# Installs NeuroCache: downloads the binary for this host, verifies its checksum and installs it
# atomically. The default directory is /usr/local/bin for root and ~/.local/bin for other users.
#
#     curl -fsSL ADDRESS/latest/download/install.sh | sh
#     curl -fsSL ADDRESS/latest/download/install.sh | sh -s -- --version 0.8.0 --to /opt/bin
set -eu

releases=${NEUROCACHE_RELEASES:-@RELEASES@}
version=latest
to=
variant=neurocache

fail() {
    printf 'install: %s\n' "$@" >&2
    exit 1
}

fetch() { # URL FILE
    if command -v curl >/dev/null; then
        curl --fail --silent --show-error --location --proto-redir =https --retry 3 --output "$2" "$1"
    elif command -v wget >/dev/null; then
        wget --quiet --tries=3 --output-document="$2" "$1"
    else
        fail "neither curl nor wget is installed" "Run \`apt-get install curl\`"
    fi || fail "cannot download $1"
}

choose_file() {
    [ "$(uname -s)" = Linux ] || fail "unsupported operating system $(uname -s): NeuroCache requires Linux" "Use the container image"
    case $(uname -m) in
        x86_64 | amd64) file=$variant-linux-x86_64 ;;
        aarch64 | arm64) file=$variant-linux-aarch64 ;;
        *) fail "no binary is available for the architecture $(uname -m)" "Build from source as described in the README" ;;
    esac
    # Alpine uses musl.
    libc=$(getconf GNU_LIBC_VERSION 2>/dev/null) || fail "glibc not found: NeuroCache requires the GNU C library" "Use the container image"
    libc=${libc#glibc }
    [ "${libc%%.*}" -gt 2 ] || [ "${libc#*.}" -ge 28 ] ||
        fail "glibc $libc is too old: NeuroCache requires 2.28 or later (RHEL 8, Debian 10, Ubuntu 20.04 or newer)" "Use the container image"
}

install_file() {
    mkdir -p "$to" || fail "cannot create $to" "Choose a different directory with --to"
    work=$(mktemp -d "$to/.neurocache.XXXXXX") || fail "cannot write to $to" "Choose a different directory with --to, or run as root"
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    fetch "$from/SHA256SUMS" "$work/SHA256SUMS"
    printf 'install: downloading %s\n' "$from/$file"
    fetch "$from/$file" "$work/$file"
    grep " $file\$" "$work/SHA256SUMS" >"$work/sum" || fail "$from/SHA256SUMS has no entry for $file"
    (cd "$work" && sha256sum --check --status sum) || fail "checksum mismatch for the downloaded $file" "Try again"
    chmod 755 "$work/$file"
    installed=$("$work/$file" --version) || fail "the downloaded binary does not run on this host"
    mv -f "$work/$file" "$to/neurocache"
    printf 'install: installed %s in %s\n' "$installed" "$to/neurocache"
}

main() {
    while [ $# -gt 0 ]; do
        case $1 in
            --slim) variant=neurocache-slim && shift && continue ;;
            --version) version=${2:?--version NUMBER} ;;
            --to) to=${2:?--to DIRECTORY} ;;
            *) fail "unknown option: $1" "Usage: install.sh [--slim] [--version NUMBER] [--to DIRECTORY]" ;;
        esac
        shift 2
    done
    [ -n "$releases" ] || fail "this script was built without a release URL" \
        "Set NEUROCACHE_RELEASES to the part of the script's URL before /latest: \`curl ... | NEUROCACHE_RELEASES=ADDRESS sh\`"
    from=$releases/latest/download
    [ "$version" = latest ] || from=$releases/download/v${version#v}
    if [ -z "$to" ]; then
        if [ "$(id -u)" = 0 ]; then to=/usr/local/bin; else to=$HOME/.local/bin; fi
    fi
    choose_file
    install_file
    program=neurocache
    [ "$(command -v neurocache)" = "$to/neurocache" ] || program=$to/neurocache
    printf '\nTo try it, run this command with the URL of your origin server:\n\n'
    printf '    %s serve --origin http://127.0.0.1:9000\n' "$program"
}

# Called last, so that a partially downloaded script does nothing.
main "$@"
