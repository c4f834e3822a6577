//! The examples in `--help`, the man pages and the reference. A test parses each of them.

/// Shell lines of at most 78 columns that show the command at `path` (the words after `causeway`); empty if there are none.
pub(super) fn examples(path: &str) -> &'static str {
    match path {
        "" => {
            r"
# Start a relay on this server
causeway init relay.example.com --headscale https://hs.example.com

# Check the fleet, from another machine
causeway status --ssh root@relay.example.com"
        }
        "init" => {
            r"
causeway init relay.example.com --headscale https://hs.example.com

# Without a DNS name, for a tailnet
causeway init 203.0.113.7 --region fra --tailscale

# Later, move the installed node to another name
causeway init derp.example.com --headscale https://hs.example.com --yes

# Rebuild a lost server
causeway init --restore fleet.backup"
        }
        "join" => {
            r"
# Asks for the token
causeway join --region nyc

# With a DNS name, behind a reverse proxy
causeway join sin.example.com --proxy caddy --own-port 8443"
        }
        "link" => {
            r"
# On Headscale's server; asks for the token
causeway link - --manage --public-relays drop

# As the entry point of Headscale's container
causeway link @/run/secrets/token --public-relays drop -- headscale serve"
        }
        "token join" => "causeway token join --uses 1 --ttl 10m",
        "upgrade" => "causeway upgrade --ssh root@fra causeway_amd64.deb causeway_arm64.deb",
        "cluster init" => {
            r"
# Wait for three nodes, then form the fleet
causeway cluster init --expect 3

# Choose the voters and enable remote operators
causeway cluster init --voters fra-1,nyc-1,sin-1 \
  --operator-ca ca/operator-ca.pem"
        }
        "cluster voters" => "causeway cluster voters fra-1,nyc-1,sin-1",
        "cluster access" => {
            r"
# Require a token of new nodes
causeway cluster access --join closed

# Trust a new operator CA as well as the current one
causeway cluster access --operator-ca new/operator-ca.pem --keep-operator-ca"
        }
        "cluster backup" => {
            r"
# Ask for a passphrase
causeway cluster backup fleet.backup

# In a script
causeway cluster backup fleet.backup --passphrase-file passphrase"
        }
        "cluster restore" => "causeway cluster restore fleet-settings.toml",
        "cluster status" => {
            r"
causeway cluster status

# In a script: wait up to two minutes for a healthy fleet
causeway cluster status --wait healthy=2m -o json"
        }
        "cluster webhook" => "causeway cluster webhook --url-file slack-url.txt --test",
        "cluster ca" => "causeway cluster ca > fleet-ca.pem",
        "node ls" => {
            r"
causeway node ls
causeway node ls -o json"
        }
        "node get" => {
            r"
causeway node get
causeway node get fra-1"
        }
        "node reload" => "causeway node reload",
        "node drain" => {
            r"
causeway node drain fra-1 --why 'disk replacement'

# Wait for other maintenance to finish, then drain over five minutes
causeway node drain fra-1 --wait 1h30m --over 5m"
        }
        "node undrain" => "causeway node undrain fra-1",
        "node leave" => "causeway node leave fra-1 --timeout 30m",
        "node evict" => "causeway node evict fra-1",
        "node rejoin" => "causeway node rejoin --accept-loss",
        "node enrol" => {
            r"
causeway node enrol fra-1 --internal 192.0.2.10:7443 \
  --incarnation 7ae26f2bd33b5ba9 --nonce-file fra-1.nonce \
  --mesh-key-file mesh.key"
        }
        "region ls" => "causeway region ls",
        "presence get" => {
            r"
# Find a machine by its name, or by its node key (nodekey:...)
causeway presence get laptop
causeway presence get $KEY"
        }
        "presence ls" => {
            r"
causeway presence ls --region fra --limit 20
causeway presence ls --user alice"
        }
        "usage" => {
            r"
# The heaviest machines of the last 30 days
causeway usage --by machine

# One month by user, for a spreadsheet
causeway usage --by user --since 2026-11-01 --until 2026-11-30 --csv"
        }
        "policy" => "causeway policy apply policy.toml",
        "policy apply" => "causeway policy apply policy.toml --yes",
        "policy get" => "causeway policy get --dir policy",
        "policy diff" => "causeway policy diff policy.toml",
        "budget" => "causeway budget",
        "presence watch" => "causeway presence watch --changes-only -o jsonl",
        "derpmap" => "causeway derpmap -o json > derpmap.json",
        "derpmap show" => {
            r"
# Write the map for Headscale
causeway derpmap show --yaml > derp.yaml"
        }
        "derpmap apply" => {
            r"
# Export the settings, edit them, then preview and apply the change
causeway derpmap settings > map.toml
causeway derpmap apply map.toml --dry-run
causeway derpmap apply map.toml"
        }
        "derpmap sync" => {
            r"
# Keep Headscale's file current
causeway derpmap sync --from https://fra-1.relay.example/derpmap \
  --headscale /etc/headscale/derp/causeway.yaml --watch

# Also push the names of its machines (needs HEADSCALE_API_KEY)
causeway derpmap sync --headscale /etc/headscale/derp/causeway.yaml \
  --names https://headscale.example.com --network acme --watch

# Preview the change to a tailnet policy
causeway derpmap sync --tailscale --dry-run"
        }
        "derpmap check" => "causeway derpmap check derpmap.json",
        "rollout" => {
            r"
# Show the upgrade order
causeway rollout --to 0.7.0 --dry-run

# Upgrade each node over SSH
causeway rollout --to 0.7.0 -- ssh root@{node} 'apt-get install -y causeway'"
        }
        "raft status" => "causeway raft status",
        "raft recover" => {
            r"
# Report what would be lost, then recover
causeway raft recover
causeway raft recover --accept-loss"
        }
        "ui" => "causeway ui --port 8080",
        "top" => {
            r"
causeway top
causeway top -o json"
        }
        "events" => {
            r"
# Everything that happened in the last day
causeway events --since 1d --limit 0

# Only new events, for a program
causeway events --follow --since 0s -o json"
        }
        "client get" => {
            r"
# By machine name, or by node key (nodekey:...)
causeway client get laptop
causeway client get $KEY -o json"
        }
        "client refusals" => {
            r"
causeway client refusals
causeway client refusals -o json"
        }
        "doctor" => {
            r"
# One server, which may also be a derper
causeway doctor derp.example.com

# This machine's relays, if they admit only its tailnet
tailscale debug derp-map | causeway doctor - --expect-refusal

# In a script: wait for a new fleet
causeway doctor https://fra-1.relay.example/derpmap --wait 5m -o json"
        }
        "trace" => {
            r"
# By machine names, or by node keys (nodekey:...)
causeway trace laptop nas
causeway trace $SRC $DST"
        }
        "ping" => "causeway ping nyc-1 --count 5",
        "import derper" => {
            r"
# Preview the configuration
causeway import derper --check -- -hostname derp.example.com

# Write it
causeway import derper --out /etc/causeway -- -hostname derp.example.com"
        }
        "mesh-key new" => "causeway mesh-key new mesh.key",
        "operator-ca new" => "causeway operator-ca new --dir ca",
        "operator-ca issue" => "causeway operator-ca issue alice --role operator --dir ca",
        "local status" => "causeway local status --state-dir .fleet --wait healthy=2m",
        "local clean" => "causeway local clean --state-dir .fleet",
        "terraform guard" => {
            r"
terraform show -json tfplan | causeway terraform guard -

# Allow a plan that removes a region
causeway terraform guard plan.json --allow region"
        }
        "tunnel" => {
            r"
# Enable tunnels, and invite a user
causeway tunnel enable
causeway tunnel invite alice

# Let that invitation expire 90 days from now
causeway tunnel extend alice --expires 90d"
        }
        "expose" => {
            r"
# Expose this machine's SSH server
causeway expose 22

# Give one guest an address for a day
causeway expose 22 --add-guest bob --expires 1d"
        }
        "connect" => {
            r#"
# Log in with SSH; $ADDRESS is what expose has printed (cw1:...)
ssh -o ProxyCommand="causeway connect $ADDRESS" user@host

# Forward a local port
causeway connect $ADDRESS --listen 127.0.0.1:8080"#
        }
        "send" => {
            r"
# Send a file and a directory, after logging in
causeway send report.pdf photos

# Leave out some entries
causeway send project --exclude .git --exclude '*.log'

# Send a command's output, through a relay with quicpipe
pg_dump shop | causeway send - --relay relay.example.com"
        }
        "receive" => {
            r"
# Read the code from standard input
causeway receive --to ~/Downloads"
        }
        "tx3 expose" => {
            r"
# Expose SSH; $RELAY is the relay's address (tx3:...)
causeway tx3 expose 127.0.0.1:22 --relay $RELAY --allow $DIGEST

# Expose two services to one peer
causeway tx3 expose ssh=127.0.0.1:22 web=127.0.0.1:80 \
  --relay $RELAY --allow $DIGEST"
        }
        "tx3 connect" => {
            r#"
# Log in with SSH; $ADDRESS is the target's address (tx3:...)
ssh -o ProxyCommand="causeway tx3 connect $ADDRESS" user@host

# Forward a local port to the service named web
causeway tx3 connect $ADDRESS web --listen 127.0.0.1:8080"#
        }
        "turbo connect" => {
            r"
# Log in with SSH
ssh -o ProxyCommand='causeway turbo connect example.com:8443 ssh' user@host

# Forward a local port
causeway turbo connect example.com:8443 ssh --listen 127.0.0.1:2222"
        }
        "quicpipe token" => {
            r"
# Print the public key for the nodes' configuration
causeway quicpipe token alice --public-key

# Issue a token that is valid for a week
causeway quicpipe token alice --days 7 > relay-token"
        }
        "demo" => "causeway demo --once",
        "dev" => {
            r"
causeway dev --regions 2 --nodes-per-region 2 --dir /tmp/fleet

# In another terminal: crash a node, then restart it
causeway dev kill b-1 --dir /tmp/fleet
causeway dev start b-1 --dir /tmp/fleet"
        }
        "completion" => "causeway completion fish > ~/.config/fish/completions/causeway.fish",
        _ => "",
    }
    .trim_start()
}
