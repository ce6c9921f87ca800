# The archive as an RPM. `make rpm` defines the macros that are not defined here.

# The files are final: they have checksums, and their libraries are private.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: licraft
Version: %{licraft_version}
Release: %{licraft_release}
Summary: Floating-license server
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= %{glibc_version}

%description
A floating-license server with its own Python runtime. Run `licraft setup` or
`licraft deploy` to create its service. /opt/licraft/licenses lists the
licenses of the bundled software.

%install
mkdir -p "%{buildroot}/opt" "%{buildroot}/usr/bin"
cp -al "%{tree}" "%{buildroot}/opt/licraft"
ln -s ../../opt/licraft/bin/licraft "%{buildroot}/usr/bin/licraft"

%pre
if [ "$1" = 1 ] && [ -e /opt/licraft/bin/licraft ]; then
    echo "/opt/licraft has another installation: stop its server, and move it away" >&2
    exit 1
fi
%{warn_of_old_cpu}

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    cd /etc/systemd/system || exit 0
    for unit in $(grep -ls /opt/licraft/ licraft*.service); do
        timer=$(basename "$unit" .service).timer
        [ ! -e "$timer" ] || systemctl disable --now "$timer" || :
        systemctl disable --now "$unit" || :
    done
fi

%posttrans
if [ -d /run/systemd/system ]; then
    cd /etc/systemd/system || exit 0
    for unit in $(grep -ls /opt/licraft/ licraft*.service); do
        grep -q ^Type=oneshot "$unit" || systemctl try-restart "$unit" || :
    done
fi

%files
%defattr(-,root,root,-)
/opt/licraft
/usr/bin/licraft
