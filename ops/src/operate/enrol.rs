//! `causeway node enrol`: hands the mesh key to a machine that proves that it knows its nonce (`enrolment.md`).

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use causeway_client::enrolment::Channel;
use causeway_proto::enrolment::{Incarnation, Message, Nonce, Prover, Refusal};
use causeway_proto::key::MeshKey;
use clap::Args;
use serde::Serialize;
use tokio::time::{Instant, timeout, timeout_at};

use super::mesh_key;
use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::poll::{Polled, poll};
use crate::base::text;
use crate::base::values::parse_duration;

/// Exit codes of this command.
const OTHER_INCARNATION: u8 = 2;
const UNPROVEN: u8 = 4;

/// Interval between attempts while the machine is not up yet.
const RETRY: Duration = Duration::from_millis(500);
/// The timeout of one attempt, which equals the machine's timeout for an exchange.
const ATTEMPT_TIME: Duration = Duration::from_secs(10);

/// The variable that can hold the mesh key instead of a file, for Terraform's ephemeral values.
const MESH_KEY_VARIABLE: &str = "CAUSEWAY_MESH_KEY";

/// Options of `causeway node enrol`.
#[derive(Debug, Args)]
pub(crate) struct EnrolArgs {
    /// Node name from the machine's configuration.
    pub(crate) name: String,
    /// Address of the machine's mesh port.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) internal: String,
    /// Incarnation of the machine: the first 16 hex digits of the SHA-256 of its nonce.
    #[arg(long, value_name = "ID")]
    pub(crate) incarnation: Incarnation,
    /// File that contains the machine's nonce (64 hex digits).
    #[arg(long, value_name = "FILE")]
    pub(crate) nonce_file: PathBuf,
    /// File that contains the mesh key; FILE.next is also delivered if it exists [default: the key in the variable
    /// CAUSEWAY_MESH_KEY].
    #[arg(long, value_name = "FILE")]
    pub(crate) mesh_key_file: Option<PathBuf>,
    /// Time to wait for the machine to boot.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "300s")]
    pub(crate) wait: Duration,
}

#[derive(Serialize)]
struct Enrolled<'a> {
    name: &'a str,
    incarnation: String,
    /// Whether the machine was already enrolled.
    already: bool,
}

/// The secrets of an enrolment.
pub(crate) struct Secrets {
    pub(crate) nonce: Nonce,
    pub(crate) key: MeshKey,
    pub(crate) next: Option<MeshKey>,
}

/// The outcome of one attempt.
enum Outcome {
    /// The machine has just received the mesh key.
    Now,
    /// The machine was already enrolled, as this incarnation.
    Since(Incarnation),
    /// A proof of the nonce was wrong.
    Unproven,
    /// The attempt failed for this reason, and may succeed later.
    NotYet(String),
}

impl From<io::Error> for Outcome {
    fn from(error: io::Error) -> Self {
        Self::NotYet(error.to_string())
    }
}

/// Runs `causeway node enrol`.
///
/// # Errors
/// See [`Failure`], with the exit codes of this command.
pub(crate) async fn run(args: &EnrolArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let (name, wanted) = (&args.name, args.incarnation);
    let already = enrol(name, &args.internal, &secrets(args)?, args.wait).await?;
    let enrolled = Enrolled { name, incarnation: wanted.to_string(), already };
    Ok(output.one(&enrolled, || {
        let how = if already { "was already enrolled" } else { "is enrolled" };
        format!("{name} ({wanted}) {how}")
    })?)
}

/// Enrols the machine whose mesh port is at `place`. Returns whether it was already enrolled.
pub(crate) async fn enrol(name: &str, place: &str, secrets: &Secrets, wait: Duration) -> Result<bool, Failure> {
    let wanted = secrets.nonce.incarnation();
    let end = |code, text| Err(Failure::Other { code, text });
    let deadline = Instant::now() + wait;
    poll(RETRY, async || {
        let why = match timeout_at(deadline, attempt(name, place, secrets)).await.unwrap_or_else(|_| late()) {
            Outcome::Now => return Ok(Polled::Done(false)),
            Outcome::Since(incarnation) if incarnation == wanted => return Ok(Polled::Done(true)),
            Outcome::Since(Incarnation([0, 0, 0, 0, 0, 0, 0, 0])) => {
                return end(
                    OTHER_INCARNATION,
                    format!("{name} at {place} reads its mesh key from a file and was never enrolled"),
                );
            }
            Outcome::Since(other) => {
                let text = format!(
                    "{name} at {place} was enrolled as incarnation {other}, not {wanted}: check that this is not the old \
                         machine"
                );
                return end(OTHER_INCARNATION, text);
            }
            Outcome::Unproven => {
                let text = format!(
                    "the server at {place} does not know the nonce of {wanted}, has a different mesh key, or is not named \
                     `{name}`; no secret was sent to it"
                );
                return end(UNPROVEN, text);
            }
            Outcome::NotYet(why) => why,
        };
        if Instant::now() + RETRY >= deadline {
            let text = format!("failed to enrol {name} at {place} within {} s: {why}", wait.as_secs());
            return Err(Failure::Late(text));
        }
        Ok(Polled::pending())
    })
    .await
}

fn late() -> Outcome {
    Outcome::NotYet("no answer".to_owned())
}

async fn attempt(name: &str, place: &str, secrets: &Secrets) -> Outcome {
    timeout(ATTEMPT_TIME, exchange(name, place, secrets)).await.map_or_else(|_| late(), |done| done.unwrap_or_else(Outcome::from))
}

async fn exchange(name: &str, place: &str, Secrets { nonce, key, next }: &Secrets) -> io::Result<Outcome> {
    let mut machine = Channel::dial(place).await?;
    let prover = Prover { binding: machine.binding(), name };
    machine.send(&Message::Offer { nonce: prover.operator(nonce), key: prover.holder(key) }).await?;
    Ok(match machine.receive().await? {
        Message::Waiting(proof) if proof == prover.machine(nonce) => {
            machine.send(&Message::Keys(key.clone(), next.clone())).await?;
            match machine.receive().await? {
                Message::Kept => Outcome::Now,
                _ => Outcome::NotYet("the machine failed to store the mesh key: see its log".to_owned()),
            }
        }
        Message::Enrolled { incarnation, proof } if proof == prover.enrolled(key, incarnation) => Outcome::Since(incarnation),
        Message::Refused(refusal) if refusal != Refusal::Unproven => Outcome::NotYet(refusal.to_string()),
        _ => Outcome::Unproven,
    })
}

fn secrets(args: &EnrolArgs) -> Result<Secrets, Failure> {
    let usage = |error: anyhow::Error| Failure::Usage(format!("{error:#}"));
    let file = args.nonce_file.display();
    let nonce = text::read(&args.nonce_file).map_err(anyhow::Error::new);
    let nonce =
        nonce.and_then(|text| Ok(Nonce::from_typed(&text)?)).with_context(|| format!("--nonce-file {file}")).map_err(usage)?;
    let is = nonce.incarnation();
    if is != args.incarnation {
        return Err(Failure::Usage(format!(
            "--nonce-file {file}: contains the nonce of incarnation {is}, not {}",
            args.incarnation
        )));
    }
    let (key, next) = match (&args.mesh_key_file, std::env::var(MESH_KEY_VARIABLE)) {
        (Some(file), _) => {
            let mut next = file.clone().into_os_string();
            next.push(OsStr::new(".next"));
            let next = Path::new(&next);
            let read = |file| mesh_key::read(file).context("--mesh-key-file").map_err(usage);
            (read(file)?, next.exists().then(|| read(next)).transpose()?)
        }
        (None, Ok(text)) => (MeshKey::from_typed(&text).context(MESH_KEY_VARIABLE).map_err(usage)?, None),
        (None, Err(_)) => {
            return Err(Failure::Usage(format!(
                "the fleet's mesh key is required: pass --mesh-key-file FILE or set {MESH_KEY_VARIABLE}"
            )));
        }
    };
    Ok(Secrets { nonce, key, next })
}
