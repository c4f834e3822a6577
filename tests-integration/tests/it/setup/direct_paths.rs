//! "Direct paths over QUIC" of `docs/operations/files.md`, on a self-signed fleet from `causeway init`.

use super::*;

const FALLBACK: &str = "using relayed TCP instead of QUIC: ";
const CLOSED: &str = r#"printf 'nodekey:%064d\n' 7 >keys; printf 'admission = { sources = ["allow_file"], allow_file = "keys" }' >policy
    causeway policy apply --yes policy"#;

/// Sends a file, checks its transport, and returns what the sender and the receiver have printed.
async fn transfer(shell: &Shell, send: &str, receive: &str, transport: &str) -> anyhow::Result<(String, String)> {
    let (mut sender, ready) = shell.start(&format!("env HOME=$PWD causeway -o jsonl send file {send}"), "\"ready\"").await?;
    let code = ready.split('"').skip_while(|part| *part != "code").nth(2).context("a code")?;
    let receive = format!("causeway -o jsonl receive {code} --to copy {receive}; cmp file copy; rm copy");
    let received = shell.run(&receive, 0, &format!(r#""transport":"{transport}""#)).await?;
    ensure!(tokio::time::timeout(DEADLINE, sender.wait()).await??.success());
    Ok((shell.run("cat log", 0, "").await?, received))
}

/// Checks that `output` explains the fallback once, with `cause`.
fn explains(output: &str, cause: &str) -> anyhow::Result<()> {
    let notes: Vec<&str> = output.lines().filter(|line| line.contains(FALLBACK)).collect();
    ensure!(matches!(notes[..], [note] if note.contains(cause)), "expected `{cause}`: {output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_uses_quic_or_says_why_not() -> anyhow::Result<()> {
    let (fra, alice) = (Shell::on_loopback()?, Shell::on_loopback()?);
    let (ports, quicpipe) = (Ports::spare()?, format!("{}:{}", causeway_test_support::own_loopback(), spare_port()?));
    let key = fra.run("HOME=$PWD causeway quicpipe token alice --public-key 2>/dev/null", 0, "").await?;
    let settings = format!("--set quicpipe.listen={quicpipe} --set quicpipe.allow_private=true --set quicpipe.token_keys={key}");
    let init = format!("causeway init {} --open --region fra {settings}", ports.options());
    let (node, _) = fra.start(&init, "foreground").await?;

    let home = alice.dir.path().display();
    alice.run("mkdir -p .config/causeway; echo text >file", 0, "").await?;
    fra.run(&format!("HOME=$PWD causeway quicpipe token alice >{home}/.config/causeway/relay-token"), 0, "").await?;
    fra.run(&format!("sed -n '/BEGIN CERT/,/END CERT/p' node/data/tls/*.pem >{home}/relay.pem"), 0, "").await?;
    let relay = format!("--relay {quicpipe}+{}", ports.derp);
    let trusting = format!("{relay} --tls-ca relay.pem");
    let (token, ca) = ("--token-file .config/causeway/relay-token", "--tls-ca relay.pem");

    let (sent, received) = transfer(&alice, &trusting, &format!("{token} {ca}"), "quic").await?;
    ensure!(!sent.contains(FALLBACK) && !received.contains(FALLBACK), "{sent}{received}");
    for (receiver, missing) in [(token, "--tls-ca"), (ca, "--token-file")] {
        let (sent, received) = transfer(&alice, &trusting, receiver, "tcp").await?;
        explains(&sent, "the receiver has connected over TCP")?;
        explains(&received, missing)?;
    }

    fra.run(CLOSED, 0, "in force").await?;
    let (sent, received) = transfer(&alice, &trusting, &format!("{token} {ca}"), "tcp").await?;
    explains(&sent, "open admission")?;
    explains(&received, "the sender offers only TCP")?;

    let invitation = word(&fra.run("causeway tunnel enable; causeway tunnel invite alice", 0, "").await?, "cwi1:")?;
    alice.run(&format!("HOME=$PWD causeway login {invitation}"), 0, "logged in").await?;
    explains(&transfer(&alice, &relay, "", "tcp").await?.0, "--tls-ca")?;
    explains(&transfer(&alice, "", "", "tcp").await?.0, "add --relay HOST")?;

    // Nobody has asked for QUIC.
    alice.run("rm .config/causeway/relay-token", 0, "").await?;
    let (sent, received) = transfer(&alice, "", "", "tcp").await?;
    ensure!(!sent.contains(FALLBACK) && !received.contains(FALLBACK), "{sent}{received}");
    fra.stop(node).await
}
