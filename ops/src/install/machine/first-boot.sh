# One step of a cloud machine's first boot: sh -c THIS sh wait|install|activate NAME. Every step is idempotent.
set -eu
cd /
config=/etc/causeway/causewayd.toml
case $1 in
wait)
    # SSH answers before cloud-init has finished. What failed there is repeated by the other steps.
    [ -e $config ] || cloud-init status --wait >/dev/null 2>&1 || true
    if [ "$(cut -d' ' -f1 /etc/causeway/birth 2>/dev/null)" != "$2" ]; then
        echo "this machine has no first-boot data for $2; see /var/log/cloud-init-output.log there" >&2
        # As ssh does when it cannot connect, so that the caller retries.
        exit 255
    fi
    [ ! -e $config ] || echo complete
    ;;
install)
    if [ ! -x /etc/causeway/install ]; then
        echo "this machine boots without a release: set the variable \`release\`" >&2
        exit 1
    fi
    # The node's account owns these once it has started.
    if [ -n "$(find -H /etc/causeway /etc/causeway/install -prune ! -user root)" ]; then
        echo "a node has run on this machine, but $config is missing: restore it, or increment the machine's \`generation\`" >&2
        exit 1
    fi
    # Published first-boot data never changes, so this is how its apt learns to wait for the lock.
    APT_CONFIG=$(mktemp)
    export APT_CONFIG
    trap 'rm -f "$APT_CONFIG"' EXIT
    echo 'DPkg::Lock::Timeout "300";' >"$APT_CONFIG"
    /etc/causeway/install >&2
    ;;
activate)
    [ -e $config ] || mv /etc/causeway/born.toml $config
    ;;
esac
