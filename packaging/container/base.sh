#!/usr/bin/env bash
# Writes the image's base layer to FILE: a minimal Debian 13 with security updates and CA certificates.
# image.py adds the program. Requires root and debootstrap; DEBIAN_MIRROR selects another mirror.
#
#     packaging/container/base.sh FILE
set -euo pipefail
file=$1 suite=trixie mirror=${DEBIAN_MIRROR:-http://deb.debian.org/debian}

fail() {
    printf 'image: %s\n' "$@" >&2
    exit 1
}
[[ $(id -u) == 0 ]] || fail "Debian's packages can only be unpacked by root" "Run \`sudo make image\`"
command -v debootstrap >/dev/null || fail "debootstrap is missing" "Run \`apt-get install debootstrap\`"

mkdir -p "${file%/*}"
root=$(mktemp --directory --tmpdir="$(realpath "${file%/*}")" base.XXXX)
trap 'rm -rf "$root" "$file.part"' EXIT
chmod 755 "$root"
if ! debootstrap --variant=minbase --include=ca-certificates "$suite" "$root" "$mirror" >"$file.log" 2>&1; then
    tail -5 "$file.log" >&2
    fail "debootstrap failed: $file.log has all it said"
fi

# debootstrap does not install a suite's updates. Use this host's name resolution to fetch them.
cat >"$root/etc/apt/sources.list" <<LIST
deb $mirror $suite main
deb $mirror $suite-updates main
deb ${mirror%/debian}/debian-security $suite-security main
LIST
inside=(env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive chroot "$root")
cp "$root/etc/hosts" "$root/hosts" 2>/dev/null || touch "$root/hosts"
cp --dereference /etc/resolv.conf /etc/hosts "$root/etc/"
"${inside[@]}" apt-get update -qq >>"$file.log"
"${inside[@]}" apt-get upgrade -qq -y </dev/null >>"$file.log" 2>&1
mv "$root/hosts" "$root/etc/hosts"
: >"$root/etc/resolv.conf"

# Remove files that a container does not need, but keep the licenses.
find "$root/usr/share/doc" -type f ! -name copyright -delete
find "$root/usr/share/doc" -depth -type d -empty -delete
rm -rf "$root"/usr/share/{man,info,locale,lintian}/* "$root"/var/cache/{apt,debconf,ldconfig}/* "$root"/var/lib/apt/lists/* \
    "$root"/var/log/* "$root"/tmp/* "$root"/dev/* "$root/etc/machine-id"
tar --create --file="$file.part" --directory="$root" --sort=name --numeric-owner --mtime=@0 --one-file-system .
mv "$file.part" "$file"
