# Puts both programs of a release in place: sh -c THIS sh FOLDER SHA256 NAME [URL]. Without a URL the release comes on standard input.
# With CAUSEWAY_KEEP_AS, the file stays in FOLDER under that name.
# What runs goes on with the program it was started with.
set -eu
bin=$1 sha256=$2 name=$3 url=${4-} keep_as=${CAUSEWAY_KEEP_AS-}
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
if [ -n "$url" ]; then
    curl -fsSL --globoff --proto =https --retry 3 -o "$dir/$name" "$url"
else
    cat >"$dir/$name"
fi
actual=$(sha256sum <"$dir/$name" | cut -d' ' -f1)
if [ "$actual" != "$(echo "$sha256" | tr A-F a-f)" ]; then
    echo "$name has the SHA-256 $actual, expected $sha256" >&2
    exit 1
fi
# A download link need not end in the name of its file.
if [ "$(head -c 7 "$dir/$name" | tr -d '\0')" = '!<arch>' ] && [ "$name" = "${name%.deb}" ]; then
    mv "$dir/$name" "$dir/$name.deb"
    name=$name.deb
fi
case $bin:$name in
/usr/bin:*.deb)
    # Unlike dpkg, apt waits for the lock that unattended upgrades hold. It reads the file as a user of its own.
    chmod a+rX "$dir" "$dir/$name"
    # apt cannot reinstall a package whose last installation has failed, but it completes that one.
    reinstall=false
    [ "$(dpkg-query -W -f '${db:Status-Status}' causeway 2>/dev/null)" != installed ] || reinstall=true
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -o Dpkg::Use-Pty=0 -o APT::Get::ReInstall=$reinstall --allow-downgrades --allow-change-held-packages \
        --no-install-recommends -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold "$dir/$name" >&2
    exit
    ;;
*.deb) dpkg-deb --extract "$dir/$name" "$dir" ;;
*) tar -C "$dir" -xf "$dir/$name" ;;
esac
for program in causeway causewayd; do
    found=$(find "$dir" -type f -perm -u+x -name "$program" | head -n 1)
    [ -n "$found" ] || { echo "$name does not contain the program $program" >&2; exit 1; }
    install -D -m 755 "$found" "$bin/.$program.$$"
    mv -f "$bin/.$program.$$" "$bin/$program"
done
[ -z "$keep_as" ] || mv -f "$dir/$name" "$bin/$keep_as"
