#!/usr/bin/env bash
# Installs the external programs of `make test-all` if permitted, and otherwise reports what stays untested.
# Services that the Debian packages would start are kept stopped.
# With NEUROCACHE_REQUIRE_ALL=1 a missing program is an error.
#
#     packaging/test_programs.sh [buckets|kubernetes|release]   # NAME adds the programs of `make test-NAME`
set -euo pipefail

# program, library or absolute path | Debian package | what is not tested without it
programs=(
    "curl|curl|the README's commands, and 100-continue with a real client"
    "openssl|openssl|TLS with a real client, and certificates of other authorities"
    "nginx|nginx-light|nginx as an origin and in benchmarks"
    "apache2|apache2-bin|background checks of an origin with mod_evasive"
    "/usr/lib/apache2/modules/mod_evasive20.so|libapache2-mod-evasive|background checks of an origin with mod_evasive"
    "caddy|caddy|the differential test in a browser behind Caddy"
    "haproxy|haproxy|the PROXY protocol from a real sender"
    "h2load|nghttp2-client|HTTP/2 with a real client"
    "cc|gcc|the comparison with other servers"
    "mkfs.ext4|e2fsprogs|full, frozen and read-only file systems"
    "wrk|wrk|tests under load, and the comparison with other servers"
    "varnishd|varnish|Varnish in benchmarks"
    "libnghttp2.so|libnghttp2-dev|a build with system libraries"
    "pkg-config|pkg-config|a build with system libraries"
    "etcd|etcd-server|etcd as the log store and in benchmarks"
    "etcdctl|etcd-client|etcd as the log store and in benchmarks"
    "pebble|pebble|certificates from Let's Encrypt's own test server"
    "dig|bind9-dnsutils|the DNS server with a real client"
    "named|bind9|DNS-01 challenges with a real name server"
    "zsh|zsh|completions in zsh"
    "fish|fish|completions in fish"
    "ip|iproute2|network partitions between namespaces"
    "sysctl|procps|the dashboard's steps to public HTTPS"
    "promtool|prometheus|the Prometheus alert rules"
    "chromium|chromium|the dashboard in a real browser"
    "chromium-headless-shell|chromium-headless-shell|the differential test in a browser"
    "nft|nftables|network partitions between namespaces"
    "docker-compose|docker-compose|the Compose file"
    "fail2ban-regex|fail2ban|the documented fail2ban filter"
)

# Debian does not package these. micromamba installs them into build/out/programs/DIRECTORY.
# program | directory | conda-forge packages | what is not tested without it
conda_programs=("helm|helm|kubernetes-helm=4.2.0|the Helm chart")

if [[ ${1:-} == applications ]]; then
    conda_programs+=("oauth2-proxy|auth|oauth2-proxy=7.15.1|a login through forward authentication")
fi

if [[ ${1:-} == release ]]; then
    programs+=(
        "debootstrap|debootstrap|the single binary on Debian 11, 12 and 13"
        "systemd-nspawn|systemd-container|a cluster under systemd"
    )
fi

if [[ ${1:-} == buckets ]]; then
    conda_programs+=("garage|buckets|garage=2.2.0 minio-server=2025.01.20.14.49.07 rclone=1.73.3|real S3 servers")
fi

if [[ ${1:-} == kubernetes ]]; then
    programs+=(
        "containerd|containerd|the chart on a real cluster"
        "runc|runc|the chart on a real cluster"
        "/usr/lib/cni/bridge|containernetworking-plugins|the chart on a real cluster"
        "iptables|iptables|the chart on a real cluster"
        "debootstrap|debootstrap|the container image"
    )
    conda_programs+=(
        "kube-apiserver|kubernetes|kubernetes-server=1.34.3 kubernetes-client=1.34.3 coredns=1.8.4|the chart on a real cluster"
    )
fi

# Debian installs servers in /usr/sbin, which is not in every user's PATH.
export PATH="$PATH:/usr/sbin:/sbin"
conda_root=$(cd "$(dirname "$0")/.." && pwd)/build/out/programs

missing_rows() {
    local row name libraries
    libraries=$(ldconfig -p 2>/dev/null || true)
    for row in "${programs[@]}"; do
        name=${row%%|*}
        [[ $libraries == *$'\t'"$name "* || ($name == /* && -e $name) ]] || command -v "$name" >/dev/null || printf '%s\n' "$row"
    done
}

apt_install() {
    apt-get install -qq -y --no-install-recommends "$@" </dev/null >/dev/null
}

install_packages() {
    local guard="" package names available=()
    # policy-rc.d keeps Debian packages from starting their services. An existing one is left unchanged.
    if [[ ! -e /usr/sbin/policy-rc.d ]]; then
        guard=/usr/sbin/policy-rc.d
        printf '#!/bin/sh\nexit 101\n' >"$guard"
        chmod +x "$guard"
        trap 'rm -f /usr/sbin/policy-rc.d' EXIT
    fi
    export DEBIAN_FRONTEND=noninteractive
    apt-get update -qq </dev/null || true
    # apt installs nothing if one package is unknown.
    names=$(apt-cache pkgnames)
    for package; do
        if grep -qxF "$package" <<<"$names"; then available+=("$package"); fi
    done
    apt_install "${available[@]}" || true
    if [[ -n $guard ]]; then
        rm -f "$guard"
        trap - EXIT
    fi
}

mapfile -t rows < <(missing_rows)
if ((${#rows[@]})) && [[ $(id -u) == 0 ]] && command -v apt-get >/dev/null; then
    packages=()
    for row in "${rows[@]}"; do
        IFS='|' read -r _ package _ <<<"$row"
        packages+=("$package")
    done
    printf 'test: installing %s\n' "${packages[*]}"
    install_packages "${packages[@]}"
    mapfile -t rows < <(missing_rows)
fi

missing_count=${#rows[@]}
for row in "${conda_programs[@]}"; do
    IFS='|' read -r program directory specs effect <<<"$row"
    if [[ ! -x $conda_root/$directory/bin/$program ]] && command -v micromamba >/dev/null; then
        printf 'test: installing %s\n' "$specs"
        # shellcheck disable=SC2086
        micromamba create --quiet --yes --root-prefix "$conda_root/cache" \
            --prefix "$conda_root/$directory" --override-channels --channel conda-forge $specs </dev/null >/dev/null || true
    fi
    if ! PATH=$conda_root/$directory/bin:$PATH command -v "$program" >/dev/null; then
        printf 'test: `%s` is missing (install it, or install micromamba); not tested: %s\n' "$program" "$effect" >&2
        missing_count=$((missing_count + 1))
    fi
done

for row in ${rows[@]+"${rows[@]}"}; do
    IFS='|' read -r program package effect <<<"$row"
    printf 'test: `%s` is missing (Debian package %s); not tested: %s\n' "$program" "$package" "$effect" >&2
done
if ((missing_count)) && [[ ${NEUROCACHE_REQUIRE_ALL:-} == 1 ]]; then
    echo 'test: stopping, because NEUROCACHE_REQUIRE_ALL=1 requires these programs' >&2
    exit 1
fi
