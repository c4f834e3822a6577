# bridge.sh MARKER DEFAULT_SOCKET [SOCKET]: connects to the operator socket, prints MARKER, and then joins the socket to standard
# input and output. The exit codes are in bridge.rs.
#
# Any login shell must accept this as an argument, so it is sent as one line: end each command with a semicolon, keep comments on
# lines of their own, and use no exclamation mark.
PATH=$PATH:/usr/bin;
# Without a node of its own, the server may have a single one in a container. Its socket is then below that process's root.
if [ -z "$3$CAUSEWAY_SOCKET" ]; then
    [ -e /etc/causeway/causewayd.toml ] || [ -e "$2" ] || {
        set -- "$1" "$2" $(grep -lsx causewayd /proc/[0-9]*/comm);
        if [ $# = 3 ] && grep -qs " ${2%/*} " "${3%comm}mountinfo"; then set -- "$1" "$2" "${3%comm}root$2"; else set -- "$1" "$2"; fi;
    };
fi;
if causeway machine here connect --help </dev/null >/dev/null 2>&1; then
    set -- "$(command -v causeway)" machine here connect ${3:+"--socket=$3"};
# The host of a container lacks that command. Every Debian and Ubuntu has Perl.
elif perl -MSocket -e1 2>/dev/null; then
    set -- perl -MSocket -e '
        sub copy { my ($from, $to) = @_; select $to; $| = 1; print $data while sysread $from, $data, 65536 }
        socket $node, AF_UNIX, SOCK_STREAM, 0;
        unless (connect $node, pack_sockaddr_un $ARGV[1]) { exit 77 if $^E == 13; print STDERR "$ARGV[1] ($^E)"; exit 4 }
        binmode $_ for *STDIN, *STDOUT, $node;
        syswrite STDOUT, $ARGV[0] . $/;
        $child = fork // die $^E;
        if ($child) { copy $node, *STDOUT; kill 9, $child; wait } else { copy *STDIN, $node; shutdown $node, 2 }
    ' "$1" "${3:-${CAUSEWAY_SOCKET:-$2}}";
else
    exit 127;
fi;
"$@";
code=$?;
[ $code = 77 ] || exit $code;
sudo -n "$@";
code=$?;
case $code in 1 | 127) exit 77 ;; *) exit $code ;; esac
