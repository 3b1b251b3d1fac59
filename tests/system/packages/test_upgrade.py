"""Our packages in the place of Debian's, while Debian's own dqlite-demo serves; and back."""

import filecmp
import glob
import hashlib
import os
import re
import shutil
import subprocess

import pytest
from harness import ROOT
from packages.systems import NAMES, Demo

# What docs/start/install.md tells those who want to keep our packages.
PIN = "Package: libdqlite0 libdqlite-dev\nPin: version /[+]rs/\nPin-Priority: 990\n"


@pytest.mark.shipped
def test_the_copyright_file_lists_the_crates(folder, online):
    copy = shutil.copy(ROOT / "debian/copyright", folder)
    with online():
        subprocess.run([ROOT / "tools/crates", "copyright", copy], check=True)
    assert filecmp.cmp(copy, ROOT / "debian/copyright", shallow=False), "run tools/crates copyright debian/copyright"


@pytest.mark.lasts(90)
@pytest.mark.soak
@pytest.mark.parametrize("suite", ["bookworm", "trixie", pytest.param("sid", marks=pytest.mark.shipped)])
def test_an_upgrade_and_the_way_back(packages, system, cluster, folder):
    ours, debians, demo = named(packages, *NAMES), system.versions(), Demo(system, cluster)
    with demo.outliving_its_library():
        system.install(ours)
    assert system.versions() == (version(ours[0]),) * 2
    subprocess.run(["dpkg-deb", "--extract", ours[0], folder / "content"], check=True)
    assert filecmp.cmp(system.library(), folder / "content" / system.library().relative_to(system.folder), shallow=False)
    system.must("dpkg", "--status", "go-dqlite")
    with demo.outliving_its_library():
        system.return_to_debians_library()
    assert system.versions() == debians
    check_upstream_names(system, ours)
    check_programs(system, ours + named(packages, "dqlite-node", "dqlite-run", "libsqlite3-mod-dqlite", "dqlite-doc"))


@pytest.mark.soak
@pytest.mark.parametrize("suite", ["bookworm", "trixie", "sid"])
def test_higher_versions_and_interrupted_installations(packages, system):
    ours = named(packages, *NAMES)
    system.install(ours)
    check_newer_debian(system)
    system.return_to_debians_library()
    check_interruptions(system, version(ours[0]))


def named(packages, *names):
    found = [file for name in names for file in packages if file.name.startswith(f"{name}_")]
    assert tuple(file.name.split("_")[0] for file in found) == names
    return found


def version(file):
    return subprocess.check_output(["dpkg-deb", "--field", file, "Version"], text=True).strip()


def check_programs(system, files):
    """The packages of the programs: dqlite-node, dqlite-run and the loadable library, and their manual."""
    # Scripts of packages talk to systemd where it runs: here to this, which writes down what they say.
    os.makedirs(f"{system.folder}/run/systemd/system", exist_ok=True)
    os.mkdir(f"{system.folder}/systemd")
    for name in ("systemctl", "deb-systemd-invoke"):
        with open(f"{system.folder}/systemd/{name}", "w") as script:
            script.write('#!/bin/sh\necho "${0##*/} $*" >> /systemd/calls\n')
            os.fchmod(script.fileno(), 0o755)
    beside_systemd = ("-o", "DPkg::Path=/systemd:/usr/sbin:/usr/bin:/sbin:/bin")
    system.install(files, *beside_systemd, "systemd-standalone-sysusers")
    assert system.run("dqlite-node", "--version")[0] == 0, "dqlite-node runs"
    # It has a manual, and a user.
    assert ("/usr/share/man/man1/dqlite-node.1.gz" in system.must("dpkg", "--listfiles", "dqlite-node"), system.run("id", "dqlite")[0]) == (True, 0)
    shipped = {os.path.basename(file) for file in system.must("dpkg", "--listfiles", "dqlite-node").split() if "/systemd/system/" in file}
    sources = {name for name in os.listdir(f"{ROOT}/crates/dqlite-node/systemd") if name.endswith((".service", ".timer"))}
    assert shipped == sources, "it has every unit"
    assert os.path.isdir(f"{system.folder}/etc/dqlite-archive"), "and the directory for the settings of archivers"
    alerts = system.must("cat", "/usr/share/dqlite-node/prometheus/alerts.yml")
    remedies = re.findall(r'"file://([^"]+)" }}([^#]+)#([\w-]+)', alerts)
    # Each alert links to a heading in dqlite-doc.
    assert sum(f'id="{anchor}"' in system.run("cat", folder + page)[1] for folder, page, anchor in remedies) == alerts.count("- alert:")
    units = glob.glob(f"{system.folder}/etc/systemd/system/**/dqlite-*", recursive=True)
    with open(f"{system.folder}/var/lib/dpkg/info/dqlite-node.postinst") as script:
        assert (units, "invoke" in script.read()) == ([], False), "nothing is enabled, and nothing started"
    assert "systemctl --system daemon-reload\n" in system.run("cat", "/systemd/calls")[1], "systemd reads the units anew"
    assert system.run("dqlite-run", "sh", "-c", "grep --quiet libdqlitevfs /proc/self/maps && echo yes") == (0, "yes\n"), "dqlite-run preloads its library"
    loaded = system.run("env", "LD_PRELOAD=libdqliteembed.so", "grep", "--quiet", "libdqliteembed", "/proc/self/maps")
    assert loaded == (0, ""), "the loadable library is found by its name, and has all that it needs"
    system.return_to_debians_library(*beside_systemd)
    kept = [name for name in ("dqlite-node", "dqlite-run") if "ok installed" in system.run("dpkg-query", "--status", name)[1]]
    assert kept == ["dqlite-node", "dqlite-run"], "both stay when Debian's library comes back"
    assert system.run("dqlite-node", "--version")[0] == 0, "dqlite-node still runs"
    system.apt(*beside_systemd, "remove", "dqlite-node")
    # Its removal stops the node and its backups.
    assert "deb-systemd-invoke stop dqlite-node.service dqlite-node-backup.timer dqlite-node-verify.timer\n" in system.run("cat", "/systemd/calls")[1]
    assert "deb-systemd-invoke stop dqlite-archive@*.service\n" in system.run("cat", "/systemd/calls")[1], "and the archivers"
    enabled = f"{system.folder}/etc/systemd/system/multi-user.target.wants/dqlite-archive@app.service"
    os.makedirs(os.path.dirname(enabled), exist_ok=True)
    os.symlink("/usr/lib/systemd/system/dqlite-archive@.service", enabled)
    system.apt(*beside_systemd, "purge", "dqlite-node")
    assert not os.path.lexists(enabled), "its purge disables them"


def package(folder, name, version, **fields):
    """A package of the files in `folder/name`, if any; its entry for a list of packages."""
    tree = f"{folder}/{name}"
    os.makedirs(f"{tree}/DEBIAN")
    control = {"Package": name, "Version": version, "Architecture": "all", "Maintainer": "nobody <nobody@localhost>", "Description": "empty",
               **{key.replace("_", "-"): value for key, value in fields.items()}}
    text = "".join(f"{key}: {value}\n" for key, value in control.items())
    with open(f"{tree}/DEBIAN/control", "w") as file:
        file.write(text)
    file = f"{folder}/{name}.deb"
    subprocess.run(["dpkg-deb", "--build", "--root-owner-group", tree, file], check=True, stdout=subprocess.DEVNULL)
    content = open(file, "rb").read()
    return f"{text}Filename: ./{name}.deb\nSize: {len(content)}\nSHA256: {hashlib.sha256(content).hexdigest()}\n\n"


def check_upstream_names(system, ours):
    """Upstream's packages have the same files under other names. The stand-ins have Debian's files."""
    folder = system.folder / "upstream"
    files = {name: system.must("dpkg", "--listfiles", name).splitlines() for name in NAMES}
    for name, listed in files.items():
        for path in (system.folder / it.lstrip("/") for it in listed if "/share/" not in it):
            if path.is_symlink() or path.is_file():
                copy = folder / "files" / name / path.relative_to(system.folder)
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(path, copy, follow_symlinks=False)
    for names in [("libdqlite1.18", "libdqlite1.18-dev"), ("libdqlite1.17-0", "libdqlite1.17-dev")]:
        for name, debians, needs in zip(names, NAMES, ["libc6", f"{names[0]} (= 1.17.0-1)"], strict=True):
            shutil.copytree(folder / "files" / debians, folder / name, symlinks=True)
            package(folder, name, "1.17.0-1", Depends=needs, Provides=f"{debians} (= 99)", Conflicts=debians, Replaces=debians)
        host = f"host-of-{names[0]}"
        package(folder, host, "1", Depends=f"{names[0]} (>= 1.17), {names[1]}")
        system.apt("install", *(f"/upstream/{name}.deb" for name in (*names, host)))
        assert system.versions() == (None, None)
        system.install(ours)
        installed = [name for name in (*names, host) if "ok installed" in system.run("dpkg-query", "--status", name)[1]]
        assert (system.versions(), installed) == ((version(ours[0]),) * 2, [host])
        assert system.must("dpkg", "--verify", *NAMES).count("/usr/lib") == 0
        system.must("dpkg", "--purge", host)
    system.return_to_debians_library()


def check_newer_debian(system):
    """What apt does when Debian has a higher version than ours: see docs/start/install.md."""
    folder = f"{system.folder}/newer"
    os.mkdir(folder)
    entries = [package(folder, "libdqlite0", "99-1"), package(folder, "libdqlite-dev", "99-1", Depends="libdqlite0 (= 99-1)")]
    with open(f"{folder}/Packages", "w") as file:
        file.writelines(entries)
    package(folder, "needs-ours", "1", Depends="libdqlite-rs (>= 1.18)")
    source = "/etc/apt/sources.list.d/newer.list"
    with open(f"{system.folder}{source}", "w") as file:
        file.write("deb [trusted=yes] file:/newer ./\n")
    system.must("apt-get", "-o", f"Dir::Etc::SourceList={source}", "-o", "Dir::Etc::SourceParts=/dev/null", "-o", "APT::Get::List-Cleanup=0",
                "update")

    def replaced(command):
        """Which of our packages apt would replace."""
        lines = system.must("apt-get", "--simulate", command).splitlines()
        return [name for name in NAMES if any(line.startswith(f"Inst {name} ") for line in lines)]

    assert sorted(replaced("upgrade"), reverse=True) == list(NAMES), "a higher version of Debian's takes the place of ours"
    pin = f"{system.folder}/etc/apt/preferences.d/libdqlite"
    with open(pin, "w") as file:
        file.write(PIN)
    assert replaced("dist-upgrade") == [], "but not with the pin"
    os.remove(pin)
    system.apt("install", "/newer/needs-ours.deb")
    assert replaced("upgrade") == [], "nor where a program depends on libdqlite-rs"
    system.must("dpkg", "--purge", "needs-ours")
    os.remove(f"{system.folder}{source}")


def libraries(system):
    """What the loader could find; dpkg leaves a file *.dpkg-new where it is killed."""
    return [file for file in glob.glob(f"{system.folder}/usr/lib/*/libdqlite.*") if not file.endswith(".dpkg-new")]


def check_interruptions(system, ours):
    """Installations that ended in the middle."""
    debians = system.versions()
    (whole,) = glob.glob(f"{system.folder}/packages/libdqlite0_*")
    with open(whole, "rb") as file, open(f"{system.folder}/cut.deb", "wb") as cut:
        cut.write(file.read(os.path.getsize(whole) // 2))
    assert system.run("dpkg", "--install", "/cut.deb")[0] != 0, "half a package is refused"
    assert (system.versions(), system.run("dpkg", "--audit")[1]) == (debians, ""), "and what was there stays"
    system.must("dpkg", "--unpack", f"/packages/{os.path.basename(whole)}")
    assert system.run("apt-get", "--yes", "remove", *NAMES, "go-dqlite")[0] == 0, "a package that was unpacked only is removed by apt"
    assert (system.versions(), system.run("dpkg", "--audit")[1], libraries(system)) == ((None, None), "", []), "and nothing stays"
    # The program that hands dpkg the files kills it in the middle.
    os.mkdir(f"{system.folder}/killer")
    with open(f"{system.folder}/killer/dpkg-deb", "w") as script:
        script.write('#!/bin/sh\n[ "$1" = --fsys-tarfile ] || exec /usr/bin/dpkg-deb "$@"\n/usr/bin/dpkg-deb "$@" | head -c 1000000\nkill -9 $PPID\n')
        os.fchmod(script.fileno(), 0o755)
    system.run("env", "PATH=/killer:/usr/sbin:/usr/bin:/sbin:/bin", "dpkg", "--unpack", f"/packages/{os.path.basename(whole)}")
    # Dpkg, killed in the middle, leaves half a package.
    assert system.must("dpkg-query", "--show", "--showformat", "${db:Status-Status}", "libdqlite0") == "half-installed"
    assert system.run("dpkg", "--remove", "--force-remove-reinstreq", "libdqlite0")[0] == 0, "dpkg removes it"
    system.must("dpkg", "--configure", "--pending")
    assert (system.run("dpkg", "--audit")[1], libraries(system)) == ("", []), "and nothing stays of it"
    system.apt("install", f"./packages/{os.path.basename(whole)}")
    assert system.versions()[0] == ours, "the whole one installs after that"
