//! The blocks that `--proxy` prints, in real proxies, and what `init` and `join` say when a part is missing.

mod own_port;

use std::path::PathBuf;

use causeway_test_support::{document, skip};

use super::*;

const CAUSEWAY: &str = "env SSL_CERT_FILE=site.pem causeway";
const NGINX: &str = "user root; daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
http {
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {
        listen 443 ssl; ssl_certificate site.pem; ssl_certificate_key site.key;
        location / { return 404; }
        location /old/ { return 302 /login?secret; }
BLOCK
    }
}";
const CADDY: &str = "{\nadmin off\nauto_https off\n}\n:443 {\ntls site.pem site.key\nhandle {\nrespond 404\n}\nBLOCK\n}\n";

/// A server whose proxy has a site that answers every path.
struct Proxied {
    shell: Shell,
    ip: Ipv4Addr,
    program: PathBuf,
    running: Option<Child>,
    init: String,
    block: String,
}

impl Proxied {
    async fn new(network: &mut Network, proxy: &str) -> anyhow::Result<Option<Self>> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let Some(program) = std::env::split_paths(&path).map(|dir| dir.join(proxy)).find(|file| file.exists()) else {
            skip(format!("{proxy} is not installed"));
            return Ok(None);
        };
        if !is_installed("openssl") {
            return Ok(None);
        }
        let (shell, ip) = Shell::on(network)?;
        let openssl = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout site.key -out site.pem";
        // Like a plain `openssl req -x509`, this makes a certificate that is its own root.
        shell
            .run(&format!("{openssl} -subj /CN={ip} -addext basicConstraints=CA:true -addext subjectAltName=IP:{ip}"), 0, "")
            .await?;
        let init = format!("{CAUSEWAY} init {ip} --open --proxy {proxy} --dir node");
        let block = shell.run(&format!("{init} --dry-run 2>&1 >/dev/null | sed -n 's/^    //p'"), 0, "3340").await?;
        ensure!(document("docs/operations/behind-a-proxy.md").contains(&block), "the manual lacks:\n{block}");
        Ok(Some(Self { shell, ip, program, running: None, init, block }))
    }

    /// Starts the proxy with the printed block, less the lines that contain `omitted`.
    async fn serve_without(&mut self, omitted: &[&str]) -> anyhow::Result<()> {
        if let Some(mut running) = self.running.take() {
            running.kill().await?;
        }
        let block: String =
            self.block.split_inclusive('\n').filter(|line| !omitted.iter().any(|part| line.contains(part))).collect();
        let (site, options) = if self.program.ends_with("nginx") {
            (NGINX, "-e stderr -p $PWD -c")
        } else {
            (CADDY, "run --adapter caddyfile --config")
        };
        fs::write(self.shell.dir.path().join("site"), site.replace("BLOCK", &block))?;
        self.running =
            Some(self.shell.command(&format!("exec {} {options} site >proxy.log 2>&1", self.program.display()))?.spawn()?);
        self.shell.until("cat proxy.log; ss -Hltn", 0, ":443 ").await.map(drop)
    }

    async fn start_node(&mut self) -> anyhow::Result<(Child, String)> {
        self.serve_without(&[]).await?;
        let (node, printed) = self.shell.start(&self.init, "foreground").await?;
        ensure!(printed.contains(VERIFIED) && !printed.contains("the reverse proxy"), "{printed}");
        Ok((node, printed))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_block_for_caddy_precedes_a_catch_all() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let Some(mut fra) = Proxied::new(network, "caddy").await? else { return Ok(()) };
    fra.start_node().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_map_changes_only_once_a_new_proxy_has_passed() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let Some(mut fra) = Proxied::new(network, "nginx").await? else { return Ok(()) };
    fra.serve_without(&["X-Forwarded-For"]).await?;
    let _direct = fra.shell.start(&format!("{CAUSEWAY} init {} --open --dir node", fra.ip), "foreground").await?;
    let _change = fra.shell.start(&format!("{} --port 443 --yes", fra.init), "does not send X-Forwarded-For").await?;
    fra.shell.until("causeway status", 0, "its proxy has not passed").await?;
    fra.shell.run("causeway derpmap -o json | grep -A 9 sha256-raw", 0, "8443").await?;
    fra.serve_without(&[]).await?;
    fra.shell.until("cat log", 0, VERIFIED).await?;
    fra.shell.run("! causeway derpmap -o json | grep -e ' 8443' -e sha256-raw", 0, "").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_part_that_nginx_lacks_is_named() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let Some(mut fra) = Proxied::new(network, "nginx").await? else { return Ok(()) };
    let Some(mut nyc) = Proxied::new(network, "nginx").await? else { return Ok(()) };
    let (_node, printed) = fra.start_node().await?;
    ensure!(printed.contains("worker_connections 16384") && printed.contains("worker_rlimit_nofile"), "{printed}");
    let rerun = format!("{} --wait 1ms", fra.init);
    let without_tunnels = fra.block.replace("|tx3|turbo", "");
    let whole = std::mem::replace(&mut fra.block, without_tunnels);
    fra.serve_without(&[]).await?;
    fra.shell.run(&rerun, 0, "warning: the reverse proxy answers with HTTP status 404 instead of passing /tx3").await?;
    let invitation = word(&fra.shell.run("causeway tunnel enable; causeway tunnel invite ann", 0, "").await?, "cwi1:")?;
    fra.shell.run(&format!("! HOME=$PWD {CAUSEWAY} login {invitation}"), 0, "reverse proxy must pass /tx3").await?;
    fra.block = whole;

    // An unchanged rerun fails only if clients do.
    for (header, code) in [("Host", 0), ("Upgrade", 1), ("Connection", 0), ("X-Forwarded-For", 0)] {
        fra.serve_without(&[header]).await?;
        fra.shell.run(&rerun, code, &format!("does not send {header} for /derp")).await?;
    }
    fra.shell.run(&format!("{rerun} --yes"), 0, "warning: the reverse proxy does not send X-Forwarded-For").await?;
    nyc.shell.run(&format!("cat {}/site.pem site.pem >both.pem", fra.shell.dir.path().display()), 0, "").await?;
    let join = format!("env SSL_CERT_FILE=both.pem causeway join {} --region nyc --dir node", word(&printed, "cwj1:")?);
    nyc.shell.run(&join, 1, "make that proxy send X-Forwarded-For").await?;

    nyc.block = nyc.block.replace("|tx3", "").replace("version 1.1", "version 1.0");
    nyc.serve_without(&[]).await?;
    let (_joined, printed) = nyc.shell.start(&format!("{join} {} --proxy nginx --wait 1ms", nyc.ip), "foreground").await?;
    ensure!(printed.contains("does not send HTTP/1.1") && printed.contains("404 instead of passing /tx3"), "{printed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_init_names_headscales_url_and_the_limit_of_lets_encrypt() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let Some(mut fra) = Proxied::new(network, "nginx").await? else { return Ok(()) };
    fra.serve_without(&[]).await?;
    let Proxied { shell, ip, .. } = &fra;
    let init = format!("{CAUSEWAY} init {ip} --dir node --headscale https://{ip}");
    let printed = shell.run(&init, 1, &format!("--headscale: the relay asks https://{ip}/verify")).await?;
    ensure!(!printed.contains("Let's Encrypt"), "{printed}");
    shell.run(&format!("{init}/old"), 1, &format!("redirects to https://{ip}/login. ")).await?;

    let sets = format!("--set advertise.ipv4={ip} --set tls.acme.directory=https://{ip}/acme");
    let init = format!("{CAUSEWAY} init relay.test --open --dir node --wait 1ms {sets}");
    shell.run(&init, 1, "open 80/tcp: Let's Encrypt limits a name to five").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_site_of_headscales_embedded_relay_gets_a_warning() -> anyhow::Result<()> {
    const HEADSCALE: &str = "location = /key { return 400; }\n";
    const EMBEDDED: &str = "location = /bootstrap-dns { return 200; }\n";
    const SETTING: &str = "`derp.server.enabled: false`";
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let Some(mut fra) = Proxied::new(network, "nginx").await? else { return Ok(()) };
    let (ip, init) = (fra.ip, fra.init.clone());
    for (url, is_on, part) in [
        (format!("https://{ip}"), true, "`derp.server.enabled: false` in hs.yaml"),
        (format!("https://{ip}:8443"), true, "embedded relay needs 3478/udp too"),
        (format!("https://{ip}"), false, "the node takes 3478/udp"),
    ] {
        let config = format!("server_url: {url}\nderp: {{server: {{enabled: {is_on}, stun_listen_addr: '0.0.0.0:3478'}}}}");
        fs::write(fra.shell.dir.path().join("hs.yaml"), config)?;
        let printed = fra.shell.run(&format!("HEADSCALE_CONFIG=hs.yaml {init} --dry-run"), 0, part).await?;
        ensure!(printed.contains("proxy_pass"), "{printed}");
    }

    // As in a container, only its answers show the relay.
    fra.block += &format!("{HEADSCALE}{EMBEDDED}");
    fra.serve_without(&[]).await?;
    fra.shell.run(&format!("{init} --dry-run"), 0, SETTING).await?;
    let other_name = format!("{CAUSEWAY} init relay.test --open --proxy nginx --set advertise.ipv4={ip} --dir node --dry-run");
    ensure!(!fra.shell.run(&other_name, 0, "proxy_pass").await?.contains(SETTING));

    fra.serve_without(&[EMBEDDED]).await?;
    let (_node, printed) = fra.shell.start(&init, "foreground").await?;
    ensure!(printed.contains(VERIFIED) && !printed.contains(SETTING), "{printed}");
    fra.serve_without(&[]).await?;
    for options in ["", "--yes"] {
        fra.shell.run(&format!("{init} {options}"), 0, "warning: Headscale's embedded relay is on").await?;
    }
    let join = format!("{CAUSEWAY} join {} {ip} --region nyc --proxy nginx --dir second --dry-run", word(&printed, "cwj1:")?);
    fra.shell.run(&join, 0, SETTING).await.map(drop)
}
