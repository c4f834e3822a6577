# Makes the public keys in the arguments the declared ones of a cloud machine: sh -ec THIS sh LIST KEY...
# LIST records them, so that keys which somebody else has authorised stay.
list=$1
shift
if [ -e "$list" ]; then
    before=$(cat "$list")
else
    before=$(sed -n 's/^ssh_authorized_keys: //p' /var/lib/cloud/instance/user-data.txt 2>/dev/null | grep -oE 'AAAA[A-Za-z0-9+/=]+' || true)
fi
install -d -m 700 /root/.ssh
now=
for key; do
    blob=$(echo "$key" | awk 'NR == 1 { print $2 }')
    now="$now $blob"
    grep -qsF -- "$blob" /root/.ssh/authorized_keys || (umask 077 && printf '\n%s\n' "$key" >>/root/.ssh/authorized_keys)
done
for blob in $before; do
    case "$now " in *" $blob "*) continue ;; esac
    # cloud-init has also given it to the image's default user.
    for file in /root/.ssh/authorized_keys /home/*/.ssh/authorized_keys; do
        if grep -qsF -- "$blob" "$file"; then sed -i "\\| $blob|d" "$file"; fi
    done
done
echo "$now" >"$list"
