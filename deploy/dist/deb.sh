#!/usr/bin/env bash
# Packs the contents of the tarball as a Debian package: `deb.sh TREE VERSION OUT-DIRECTORY`.
set -euo pipefail
tree=$(realpath "$1") version=$2 out=$(realpath "$3")
files=$(realpath "$(dirname "$0")")/deb
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
root=debian/orchestra
add() { install -D -m "${3:-644}" "$1" "$root/$2"; }

add "$tree/orchestra" usr/bin/orchestra 755
add "$tree/completions/orchestra.bash" usr/share/bash-completion/completions/orchestra
add "$tree/completions/orchestra.fish" usr/share/fish/vendor_completions.d/orchestra.fish
add "$tree/completions/_orchestra" usr/share/zsh/vendor-completions/_orchestra
add "$tree/node.toml" usr/share/doc/orchestra/examples/node.toml
add "$tree/world.toml" usr/share/doc/orchestra/examples/world.toml
cat "$tree/LICENSE" "$tree/LICENSE-THIRD-PARTY" >"$root/usr/share/doc/orchestra/copyright"
add "$files/node.toml" etc/orchestra/node.toml
# People put API keys there.
add "$files/node.env" etc/orchestra/node.env 600
for unit in "$tree"/systemd/*.service; do
  # A package has a user of its own, so that directories for backups and archives can belong to it.
  sed -e '1s|/etc/systemd/system/||' -e '/^#.*the binary$/d' -e 's|/usr/local/bin/|/usr/bin/|' \
    -e 's/dynamic user/user/' -e 's/^DynamicUser=yes$/User=orchestra\nRemoveIPC=yes/' "$unit" >adapted
  add adapted "usr/lib/systemd/system/$(basename "$unit")"
done

# This takes the least versions of the libraries from the symbols that the program uses.
touch debian/control
libraries=$(dpkg-shlibdeps -O "$root/usr/bin/orchestra" 2>log) || { cat log >&2; exit 1; }
size=$(du -sk "$root" | cut -f1)
for script in postinst prerm postrm; do add "$files/$script" "DEBIAN/$script" 755; done
(cd "$root" && find etc -type f -printf '/%p\n' | sort) >"$root/DEBIAN/conffiles"
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
cat >"$root/DEBIAN/control" <<CONTROL
Package: orchestra
Version: $version
Architecture: $(dpkg --print-architecture)
Maintainer: ${DEBFULLNAME:-Orchestra} <${DEBEMAIL:-root@localhost}>
Installed-Size: $size
Depends: adduser, ca-certificates, ${libraries#shlibs:Depends=}
Section: net
Priority: optional
Description: durable runtime for AI-agent workflows
 Orchestra runs model calls, tools, loops, tasks for workers and approvals, and
 replicates every result through Raft. It needs no database.
CONTROL
dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$out" >/dev/null
