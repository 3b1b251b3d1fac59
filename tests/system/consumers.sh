#!/usr/bin/env bash
# That programs built by CMake and Meson find the installed library, and that `cargo cinstall` installs the same files
# of libdqlite as `make install-libraries`.
# Run by `make install-test`, which passes its variables on. Says so where a tool is missing; with CI=true CMake and Meson must be there.
set -euo pipefail
cd "$(dirname "$0")/../.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
done=() missing=()
fail() { echo "consumers: $*" >&2; exit 1; }
# Runs "$@", and shows what it says where it fails.
quietly() { "$@" >"$scratch/said" 2>&1 || { cat "$scratch/said" >&2; fail "$*"; }; }

quietly "${MAKE:-make}" --no-print-directory install-libraries PREFIX="$scratch/prefix" PROFILE="${PROFILE:-release}"
export PKG_CONFIG_PATH=$scratch/prefix/lib/pkgconfig LD_LIBRARY_PATH=$scratch/prefix/lib
cp -r examples "$scratch"
sed -i "s|127.0.0.1:9001|@dqlite-consumers-$$|; s|/tmp/dqlite-c|$scratch/data|" "$scratch/examples/node.c"
node() { # PROGRAM
    [[ $(ldd "$1") = *"$scratch/prefix/lib/libdqlite.so.0"* ]] || fail "$1 does not use the installed library: $(ldd "$1")"
    [[ $("$1" </dev/null) = "serving @dqlite-consumers-$$"* ]] || fail "$1 does not serve"
}
if command -v cmake >/dev/null; then
    quietly cmake -S "$scratch/examples/cmake" -B "$scratch/cmake"
    quietly cmake --build "$scratch/cmake"
    node "$scratch/cmake/node"
    done+=(CMake)
else
    missing+=(cmake)
fi
if command -v meson >/dev/null; then
    quietly meson setup "$scratch/meson" "$scratch/examples/meson"
    quietly meson compile -C "$scratch/meson"
    node "$scratch/meson/node"
    done+=(Meson)
else
    missing+=(meson)
fi
[ ${#missing[@]} = 0 ] || tools/skip consumers "not found: ${missing[*]}"

# A build of its own, so only when asked for. Debian's cargo-c does where there is no other.
if [ "${DQLITE_TEST_CINSTALL:-}" = yes ]; then
    if ! cargo cinstall --version >/dev/null 2>&1; then
        peers=${DQLITE_PEERS:-$PWD/.peers}
        [ -e "$peers/cargo-c/run" ] || quietly tools/debian-root sid "$peers/cargo-c" cargo-c
        printf '#!/bin/sh\nexec "%s/cargo-c/run" cargo-cinstall "$@"\n' "$peers" >"$scratch/cargo-cinstall"
        chmod +x "$scratch/cargo-cinstall"
        PATH=$scratch:$PATH
    fi
    quietly cargo cinstall -p dqlite --locked --profile "${PROFILE:-release}" --prefix="$scratch/prefix" --libdir="$scratch/prefix/lib" --destdir="$scratch/cinstall"
    # libcowsql is C, which only `make` builds.
    tree() { (cd "$1" && find . ! -name '*cowsql*' \( -type f -printf '%P\n' -o -type l -printf '%P -> %l\n' \) | LC_ALL=C sort); }
    [ "$(tree "$scratch/prefix")" = "$(tree "$scratch/cinstall$scratch/prefix")" ] ||
        fail "cargo cinstall: $(diff <(tree "$scratch/prefix") <(tree "$scratch/cinstall$scratch/prefix"))"
    # `cargo cinstall` writes the static flags by itself, and it spells some lines in another way.
    for question in --modversion --cflags --libs --print-requires-private; do
        ask() { PKG_CONFIG_PATH=$1/lib/pkgconfig pkg-config "$question" dqlite; }
        [ "$(ask "$scratch/prefix")" = "$(ask "$scratch/cinstall$scratch/prefix")" ] ||
            fail "pkg-config $question: make install $(ask "$scratch/prefix"), cargo cinstall $(ask "$scratch/cinstall$scratch/prefix")"
    done
    cmp "$scratch/prefix/include/dqlite.h" "$scratch/cinstall$scratch/prefix/include/dqlite.h" || fail 'the headers differ'
    soname() { readelf -d "$1/lib/libdqlite.so" | sed -n 's/.*SONAME.*\[\(.*\)\]/\1/p'; }
    [ "$(soname "$scratch/prefix")" = "$(soname "$scratch/cinstall$scratch/prefix")" ] || fail 'the sonames differ'
    done+=('cargo cinstall')
fi
echo "consumers: ok, ${done[*]}"
