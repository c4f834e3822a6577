//! `causeway`: the operator's command line.

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use causeway_ops::{Failure, Invocation, invoke};
use causeway_proto::text::printable;

#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        // Whoever reads has read enough: `causeway presence ls | head`.
        Err(Failure::Failed(error)) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(failure) => {
            let text = failure.to_string();
            if !text.is_empty() {
                drop(writeln!(io::stderr(), "causeway: {}", printable(&text)));
            }
            ExitCode::from(&failure)
        }
    }
}

fn run() -> Result<(), Failure> {
    let invocation = Invocation::parse(std::env::args_os());
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().map_err(anyhow::Error::new)?;
    let done = runtime.block_on(invoke(invocation, &mut io::stdout()));
    // A thread may be blocked on a pipe that nobody reads.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    done
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|io| io.kind() == io::ErrorKind::BrokenPipe))
}
