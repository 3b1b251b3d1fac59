# Builds without a network, from the two tarballs of `make tarballs`. `make rpm` runs both steps.
#
#   --without programs        only the libraries
#   --without cowsql          not under cowsql's names
#   --define 'profile dev'    without optimisation
%bcond_without programs
%bcond_without cowsql
%{!?profile:%global profile release}
%global settings PROFILE=%{profile} DIST=dist COWSQL=%{?with_cowsql:yes}%{!?with_cowsql:no}

Name:           dqlite-rs
Version:        1.18.7+rs13
Release:        1%{?dist}
Summary:        Embedded SQLite, replicated with Raft
# With the crates that the binaries contain: see crates-*.txt in each package.
License:        Apache-2.0 AND BSD-2-Clause AND BSD-3-Clause AND ISC AND MIT AND Unicode-3.0 AND Zlib
Source0:        %{name}_%{version}.orig.tar.xz
Source1:        %{name}_%{version}.orig-vendor.tar.xz

BuildRequires:  cargo >= 1.100
BuildRequires:  diffutils findutils gcc make python3
BuildRequires:  /usr/bin/protoc
BuildRequires:  pkgconfig(sqlite3) >= 3.34

%description
A drop-in replacement for libdqlite, with its C API, protocols and data directory.

%package -n libdqlite
Summary:        Embedded SQLite, replicated with Raft
Provides:       dqlite = %{version}-%{release}
Obsoletes:      dqlite < %{version}-%{release}

%description -n libdqlite
A drop-in replacement for the C library, with its API, protocols and data directory.

%package -n libdqlite-devel
Summary:        Development files for libdqlite
Requires:       libdqlite%{?_isa} = %{version}-%{release}
Requires:       pkgconfig(sqlite3) >= 3.34
Provides:       dqlite-devel = %{version}-%{release}
Provides:       libdqlite-static = %{version}-%{release}
Obsoletes:      dqlite-devel < %{version}-%{release}

%description -n libdqlite-devel
The header, the static library and the pkg-config file.

%if %{with cowsql}
%package -n libcowsql
Summary:        The library libdqlite under cowsql's names, for Incus
Requires:       libdqlite%{?_isa} = %{version}-%{release}
Provides:       cowsql = %{version}-%{release}
Obsoletes:      cowsql < %{version}-%{release}

%description -n libcowsql
Forwards cowsql's functions to libdqlite.

%package -n libcowsql-devel
Summary:        Development files for libcowsql
Requires:       libcowsql%{?_isa} = %{version}-%{release}
Requires:       libdqlite-devel%{?_isa} = %{version}-%{release}
Provides:       cowsql-devel = %{version}-%{release}
Obsoletes:      cowsql-devel < %{version}-%{release}

%description -n libcowsql-devel
The header, the static library and the pkg-config file.
%endif

%if %{with programs}
%package -n dqlite-node
Summary:        Server and command line for dqlite clusters

%description -n dqlite-node
Runs a node, and inspects, backs up and repairs clusters. Installing or upgrading
it starts nothing, so that a cluster can be restarted one node at a time.

%package -n dqlite-run
Summary:        Runs unchanged SQLite programs on a dqlite cluster

%description -n dqlite-run
The launcher, and the VFS that it preloads.

%package -n sqlite-dqlite
Summary:        SQLite extension that embeds a dqlite node
Provides:       bundled(sqlite)

%description -n sqlite-dqlite
The library libdqliteembed.so, for programs in any language.
%endif

%prep
%setup -q -a 1
install -D -m 644 debian/cargo-config.toml .cargo/config.toml

%build
%{?set_build_flags}
export CARGO_HOME="$PWD/.cargo-home" CARGO_INCREMENTAL=0
# rpmbuild moves what debuggers need into packages of its own.
export CARGO_PROFILE_PROGRAM_DEBUG=1 CARGO_PROFILE_PROGRAM_STRIP=none
make shared static %{?with_programs:vfs programs} %{settings}
platform=$(rustc -vV | sed -n 's/^host: //p')
for crate in capi %{?with_programs:node vfs loadable}; do
    debian/notices "$platform" crates/dqlite-$crate > crates-$crate.txt
done

%install
make install-libraries %{?with_programs:install-programs} %{settings} DESTDIR="%{buildroot}" prefix=%{_prefix} \
    libdir=%{_libdir} includedir=%{_includedir} bindir=%{_bindir} datadir=%{_datadir} mandir=%{_mandir}
%{?with_programs:install -d "%{buildroot}%{_sysconfdir}/dqlite-archive"}

%check
debian/tests/library dist
%if %{with programs}
debian/tests/loadable dist
PATH="$PWD/dist:$PATH" debian/tests/server
%endif

%post -n libdqlite -p /sbin/ldconfig
%postun -n libdqlite -p /sbin/ldconfig

%files -n libdqlite
%license LICENSE crates-capi.txt
%doc CHANGELOG.md README.md
%{_libdir}/libdqlite.so.0*

%files -n libdqlite-devel
%{_includedir}/dqlite.h
%{_libdir}/libdqlite.a
%{_libdir}/libdqlite.so
%{_libdir}/pkgconfig/dqlite.pc

%if %{with cowsql}
%post -n libcowsql -p /sbin/ldconfig
%postun -n libcowsql -p /sbin/ldconfig

%files -n libcowsql
%{_libdir}/libcowsql.so.0*

%files -n libcowsql-devel
%{_includedir}/cowsql.h
%{_libdir}/libcowsql.a
%{_libdir}/libcowsql.so
%{_libdir}/pkgconfig/cowsql.pc
%endif

%if %{with programs}
%preun -n dqlite-node
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl stop 'dqlite-archive@*.service' || :
    systemctl disable --now dqlite-node.service dqlite-node-backup.timer dqlite-node-verify.timer || :
fi

%files -n dqlite-node
%license LICENSE crates-node.txt
%dir %{_sysconfdir}/dqlite-archive
%{_bindir}/dqlite-node
%{_datadir}/bash-completion/completions/dqlite-node
%{_datadir}/dqlite-node/
%{_datadir}/fish/vendor_completions.d/dqlite-node.fish
%{_datadir}/zsh/site-functions/_dqlite-node
%{_mandir}/man1/dqlite-node*.1*
%{_prefix}/lib/systemd/system/dqlite-*
# systemd's file triggers create the user and its directory from these.
%{_prefix}/lib/sysusers.d/dqlite-node.conf
%{_prefix}/lib/tmpfiles.d/dqlite-node.conf

%files -n dqlite-run
%license LICENSE crates-vfs.txt
%{_bindir}/dqlite-run
%{_libdir}/libdqlitevfs.so
%{_mandir}/man1/dqlite-run.1*

%files -n sqlite-dqlite
%license LICENSE crates-loadable.txt
%{_libdir}/libdqliteembed.so
%endif
