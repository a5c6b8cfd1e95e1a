#!/usr/bin/env bash
# Sourced by try_package.sh and try_file.sh. Provides a clean Debian without Python, with its own mount, network and PID
# namespaces, and shared helpers. Sets `root` to its directory and `inside` to the prefix that runs a command in it.

say() { printf '\n=== %s\n' "$*"; }
fail() {
    printf '%s: %s\n' "${0##*/}" "$*" >&2
    exit 1
}

expect() { # EXPECTED COMMAND...
    local wanted=$1 found words
    shift
    words="$*"
    words=${words##*"${root:-none} "}
    found=$("$@") || fail "\`$words\` exited with status $?: $found"
    [[ $found == *"$wanted"* ]] || fail "\`$words\` printed \`$found\`, expected \`$wanted\`"
    printf 'ok: %s\n' "$words"
}

create_clean_root() { # SUITE [PACKAGE,...]
    local mirror=${DEBIAN_MIRROR:-http://deb.debian.org/debian} clean=$PWD/build/out/roots/$1${2:+-$2}
    [[ ! -e $clean/etc/ssl/certs/ca-certificates.crt ]] || return 0
    say "debootstrap $1"
    rm -rf "$clean"
    mkdir -p "${clean%/*}"
    debootstrap --variant=minbase --include="adduser,ca-certificates,procps${2:+,$2}" "$1" "$clean" "$mirror"
}

# Creates the system, then re-executes the script in new namespaces, so that nothing is left behind on failure.
enter_clean_root() { # SUITE
    local clean=$PWD/build/out/roots/$1
    [[ $(id -u) == 0 ]] || fail "creating a chroot requires root"
    if [[ ${TRY_INSIDE:-} != 1 ]]; then
        create_clean_root "$1"
        TRY_INSIDE=1 exec unshare --mount --net --pid --fork --kill-child "$0" "$1"
    fi
    ip link set lo up
    root=$(mktemp --directory --tmpdir="${clean%/*}" try.XXXX)
    trap 'umount -l "$root/proc" "$root/dev"; rm -rf "$root"' EXIT
    cp --archive "$clean/." "$root"
    mount -t proc proc "$root/proc"
    mount --rbind /dev "$root/dev"
    mkdir -p "$root/srv/try"
    # A command prefix, not a function, so that a background job is the program itself and receives our signals.
    inside=(env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive chroot "$root")
    if "${inside[@]}" sh -c 'command -v python3'; then
        fail "the chroot must not contain Python"
    fi
}
