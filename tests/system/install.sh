#!/usr/bin/env bash
# What `make install` puts where, that `make uninstall` takes all of it away, and that the archive links, with SQLite as a
# shared library or as an archive too. Run by `make install-test`, which passes its variables on.
set -euo pipefail
cd "$(dirname "$0")/../.."
make="${MAKE:-make} --no-print-directory"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
checks=0
fail() { echo "install: $*" >&2; exit 1; }
same() { # WHAT EXPECTED FOUND
    checks=$((checks + 1))
    [ "$2" = "$3" ] || fail "$1: expected"$'\n'"$2"$'\n'"found"$'\n'"$3"
}
version=$(tools/version c-api)

# A package's tree.
triplet=$(uname -m)-linux-gnu
stage=("DESTDIR=$scratch/stage" PREFIX=/usr "LIBDIR=/usr/lib/$triplet")
(umask 022; $make install "${stage[@]}" >/dev/null)
tree() { (cd "$1" && find . \( -type f -printf '%m %P\n' \) -o \( -type l -printf '%P -> %l\n' \) | LC_ALL=C sort); }
same "the installed tree" "644 usr/include/cowsql.h
644 usr/include/dqlite.h
644 usr/lib/$triplet/libcowsql.a
644 usr/lib/$triplet/libdqlite.a
644 usr/lib/$triplet/pkgconfig/cowsql.pc
644 usr/lib/$triplet/pkgconfig/dqlite.pc
644 usr/share/man/man1/dqlite-run.1
755 usr/bin/dqlite-run
755 usr/lib/$triplet/libcowsql.so.0.0.1
755 usr/lib/$triplet/libdqlite.so.0.0.1
755 usr/lib/$triplet/libdqlitevfs.so
usr/lib/$triplet/libcowsql.so -> libcowsql.so.0.0.1
usr/lib/$triplet/libcowsql.so.0 -> libcowsql.so.0.0.1
usr/lib/$triplet/libdqlite.so -> libdqlite.so.0.0.1
usr/lib/$triplet/libdqlite.so.0 -> libdqlite.so.0.0.1" "$(tree "$scratch/stage")"
same "what dqlite-run loads" "'/usr/lib/$triplet'/libdqlitevfs.so" "$(sed -n 's/^library=//p' "$scratch/stage/usr/bin/dqlite-run")"
same "the help of dqlite-run" "usage:" "$("$scratch/stage/usr/bin/dqlite-run" --help | awk 'NR == 1 { print $1 }')"
ask() { PKG_CONFIG_PATH="$scratch/stage/usr/lib/$triplet/pkgconfig" pkg-config "$@" dqlite; }
same "version of the pkg-config file" "$version" "$(ask --modversion)"
same "libdir of the pkg-config file" "/usr/lib/$triplet" "$(ask --variable=libdir)"
same "paths of the build in the pkg-config file" "" "$(grep -n -e "$scratch" -e "$PWD" "$scratch/stage/usr/lib/$triplet/pkgconfig/dqlite.pc" || true)"
case " $(ask --static --libs) " in *' -ldqlite '*' -lsqlite3 '*) ;; *) fail "pkg-config --static --libs: $(ask --static --libs)" ;; esac
$make uninstall "${stage[@]}" >/dev/null
same "what uninstall leaves" "" "$(tree "$scratch/stage")"

# On other systems, what is missing is named before anything is compiled.
mkdir "$scratch/bin"
printf '#!/bin/sh\necho "$NAME"\n' >"$scratch/bin/uname"
chmod +x "$scratch/bin/uname"
first_line_on() { # SYSTEM ARGUMENT...
    { NAME=$1 PATH=$scratch/bin:$PATH MAKEFLAGS='' $make CARGO=false "DIST=$scratch/dist" "${@:2}" 2>&1 || true; } | sed -n '1{s/.*\*\*\* //;p;}'
}
same "macOS without pkg-config" "missing: pkg-config (brew install pkgconf)" "$(first_line_on Darwin PKG_CONFIG=absent PROTOC=true)"
same "FreeBSD without protoc" "missing: protoc (pkg install protobuf)" "$(first_line_on FreeBSD PROTOC=absent)"
same "packages on macOS" "make deb runs only on Linux.  Stop." "$(first_line_on Darwin deb)"

# A cowsql that was installed over ours stays.
$make install "${stage[@]}" >/dev/null
(
    cd "$scratch/stage/usr/lib/$triplet"
    echo 'int cowsql_node_create(void);' >../../include/cowsql.h
    echo 'int cowsql_node_create(void) { return 0; }' | ${CC:-gcc} -fPIC -c -x c -o "$scratch/cowsql.o" -
    rm libcowsql.a
    ar rc libcowsql.a "$scratch/cowsql.o"
    ${CC:-gcc} -shared -o libcowsql.so.0.0.1 "$scratch/cowsql.o"
    printf 'Name: cowsql\nLibs: -lcowsql\n' >pkgconfig/cowsql.pc
)
theirs=$(tree "$scratch/stage" | grep cowsql)
$make uninstall "${stage[@]}" >/dev/null
same "what uninstall leaves of another cowsql" "$theirs" "$(tree "$scratch/stage")"

# ARCH as other build systems set it.
for arch in "$(uname -m)" x86 ''; do
    same "the build with ARCH=$arch in the environment" "$($make -n install 2>/dev/null)" "$(ARCH=$arch $make -n install 2>/dev/null)"
done

# A build that cannot work ends with the reason. Here root lacks SQLite, and apt fails.
mkdir "$scratch/lacking"
printf '#!/bin/sh\nexit 1\n' | tee "$scratch/lacking/pkg-config" >"$scratch/lacking/apt-get"
printf '#!/bin/sh\necho 0\n' >"$scratch/lacking/id"
chmod +x "$scratch"/lacking/*
refusal() { PATH=$scratch/lacking:$PATH "$@" 2>&1 >/dev/null | sed 's/^.*\*\*\* //'; }
same "a missing package" "missing: libsqlite3-dev (apt-get install libsqlite3-dev)" "$(refusal tools/deps demo)"
same "a static build for s390x" "ARCH: expected amd64 or arm64 for a static build with musl, found 's390x'.  Stop." \
    "$(refusal env LC_ALL=C $make -n static-musl ARCH=s390x)"
same "a static build for macOS" "SYSTEM: expected linux for a static build with musl, found 'macos'.  Stop." \
    "$(refusal env LC_ALL=C $make -n static-musl SYSTEM=macos)"

# The units start the program where it is.
node=$scratch/node
$make install-node PREFIX="$node" >/dev/null
same "what the units start" "$node/bin/dqlite-node" "$(sed -n 's/^ExecStart=\([^ ]*\).*/\1/p' "$node"/lib/systemd/system/*.service | sort -u)"
$make uninstall PREFIX="$node" >/dev/null
same "what uninstall leaves of dqlite-node" "" "$(tree "$node")"

# A program of one node on the archive.
prefix=$scratch/prefix
$make install PREFIX="$prefix" >/dev/null
export PKG_CONFIG_PATH=$prefix/lib/pkgconfig
read -ra cflags <<<"$(pkg-config --cflags dqlite)"
read -ra libs <<<"$(pkg-config --static --libs dqlite | sed 's/-ldqlite/-l:libdqlite.a/')"
${CC:-gcc} -O1 "${cflags[@]}" -c tools/host.c -o "$scratch/host.o"
node() { # PROGRAM
    mkdir "$scratch/data"
    same "$1: a node starts and stops" "READY STOPPED 0" \
        "$(timeout 60 "$scratch/$1" 1 "@dqlite-install-$$-$1" "$scratch/data" </dev/null | awk '{ print ($1 == "STOPPED") ? $1 " " $2 : $1 }' | paste -sd' ')"
    rm -r "$scratch/data"
}
${CC:-gcc} -o "$scratch/shared-sqlite" "$scratch/host.o" "${libs[@]}" -lpthread
same "shared-sqlite needs" "libsqlite3" "$(ldd "$scratch/shared-sqlite" | grep -o -e 'libdqlite' -e 'libsqlite3' | sort -u)"
node shared-sqlite
archive=$(${CC:-gcc} -print-file-name=libsqlite3.a)
[ -e "$archive" ] || fail "no libsqlite3.a on this machine"
${CC:-gcc} -o "$scratch/static-sqlite" "$scratch/host.o" "${libs[@]/#-lsqlite3/$archive}" -lz -lpthread
same "static-sqlite needs" "" "$(ldd "$scratch/static-sqlite" | grep -o -e 'libdqlite' -e 'libsqlite3' | sort -u)"
node static-sqlite

# Programs without any shared library, with nothing but what pkg-config says. The linker's warning about names of hosts holds for all of them.
read -ra libs <<<"$(pkg-config --static --libs dqlite)"
# Runs "$@", and shows what it says where it fails.
quietly() { "$@" >"$scratch/said" 2>&1 || { cat "$scratch/said" >&2; fail "$*"; }; }
static() { same "$1 needs" "" "$(readelf -dW "$scratch/$1" | grep NEEDED || true)"; }
quietly "${CC:-gcc}" -static -o "$scratch/static-c" "$scratch/host.o" "${libs[@]}"
static static-c
node static-c
if command -v go >/dev/null; then
    # By variables: Go remembers what pkg-config said once.
    export CGO_ENABLED=1 GOFLAGS= GOWORK=off GOTOOLCHAIN=local CGO_CFLAGS="${cflags[*]}" CGO_LDFLAGS="${libs[*]}"
    (cd tests/system/static && quietly go build -ldflags '-linkmode external -extldflags -static' -o "$scratch/static-go" .)
    static static-go
    mkdir "$scratch/data"
    same "static-go: a node starts and stops" STOPPED "$("$scratch/static-go" "@dqlite-install-$$-go" "$scratch/data")"
else
    tools/skip 'install, the static Go program' 'no Go toolchain'
fi
echo "install: ok, $checks checks"
