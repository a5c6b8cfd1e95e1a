#!/bin/sh
# Installs NeuroCache: fetches the one file for this machine, compares it with its checksum, and puts it in place whole or
# not at all. As root into /usr/local/bin, else into ~/.local/bin.
#
#     curl -fsSL ADDRESS/latest/download/install.sh | sh
#     curl -fsSL ADDRESS/latest/download/install.sh | sh -s -- --version 0.1.0 --to /opt/bin
set -eu

releases=${NEUROCACHE_RELEASES:-@RELEASES@}
version=latest
to=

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
        fail "neither curl nor wget is here" "Run \`apt-get install curl\`"
    fi || fail "$1 could not be fetched"
}

choose_file() {
    [ "$(uname -s)" = Linux ] || fail "this is $(uname -s): the program runs on Linux, or in its container image"
    case $(uname -m) in
        x86_64 | amd64) file=neurocache-linux-x86_64 ;;
        aarch64 | arm64) file=neurocache-linux-aarch64 ;;
        *) fail "there is no program for the processor $(uname -m)" "Build it: the repository's README says how" ;;
    esac
    # What is built on Debian 12 needs its C library or a later one; Alpine has another.
    libc=$(getconf GNU_LIBC_VERSION 2>/dev/null) || fail "this system has no GNU C library" "Use the container image"
    libc=${libc#glibc }
    [ "${libc%%.*}" -gt 2 ] || [ "${libc#*.}" -ge 36 ] ||
        fail "glibc is $libc, and the program needs 2.36 or later: Debian 12, Ubuntu 24.04 or newer" "Use the container image"
}

install_file() {
    mkdir -p "$to" || fail "$to cannot be made" "Name another folder with --to"
    work=$(mktemp -d "$to/.neurocache.XXXXXX") || fail "$to cannot be written to" "Name another folder with --to, or be root"
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    fetch "$from/SHA256SUMS" "$work/SHA256SUMS"
    printf 'install: fetching %s\n' "$from/$file"
    fetch "$from/$file" "$work/$file"
    grep " $file\$" "$work/SHA256SUMS" >"$work/sum" || fail "$from/SHA256SUMS does not name $file"
    (cd "$work" && sha256sum --check --status sum) || fail "what came is not what was released: its checksum differs" "Try again"
    chmod 755 "$work/$file"
    installed=$("$work/$file" --version) || fail "the program does not start here"
    mv -f "$work/$file" "$to/neurocache"
    printf 'install: %s in %s\n' "$installed" "$to/neurocache"
}

main() {
    while [ $# -gt 0 ]; do
        case $1 in
            --version) version=${2:?--version NUMBER} ;;
            --to) to=${2:?--to FOLDER} ;;
            *) fail "unknown: $1" "install.sh [--version NUMBER] [--to FOLDER]" ;;
        esac
        shift 2
    done
    [ -n "$releases" ] || fail "this script was made without the address of its releases" \
        "Name what stands before /latest in its own: \`curl ... | NEUROCACHE_RELEASES=ADDRESS sh\`"
    from=$releases/latest/download
    [ "$version" = latest ] || from=$releases/download/v${version#v}
    if [ -z "$to" ]; then
        if [ "$(id -u)" = 0 ]; then to=/usr/local/bin; else to=$HOME/.local/bin; fi
    fi
    choose_file
    install_file
    program=neurocache
    [ "$(command -v neurocache)" = "$to/neurocache" ] || program=$to/neurocache
    printf '\nTry it in front of your site, with its address in the place of this one:\n\n'
    printf '    %s serve --origin http://127.0.0.1:9000\n' "$program"
}

# Last, so that half a script does nothing.
main "$@"
