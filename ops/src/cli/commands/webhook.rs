//! `causeway cluster webhook`.

use std::path::{Path, PathBuf};

use causeway_rpc::v1;
use causeway_secret_file::input;
use serde_json::json;

use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::text::read_file_or_stdin;
use crate::client::connection::Settings;

pub(super) async fn run(
    url_file: Option<PathBuf>,
    remove: bool,
    test: bool,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let url = url_file.as_deref().map(read_url).transpose()?.or(remove.then(String::new));
    let request = v1::ChangeWebhookRequest { url, test, signed: None };
    let host = settings.open().await?.change_webhook(request).await?.into_inner().host;
    let text = match (&*host, test) {
        ("", _) => "the fleet has no webhook\n".to_owned(),
        (_, false) => format!("failures are reported to the webhook at {host}\n"),
        (_, true) => format!("the webhook at {host} has accepted a test message\n"),
    };
    Ok(output.one(&json!({ "host": (!host.is_empty()).then_some(&host) }), || text)?)
}

fn read_url(file: &Path) -> Result<String, Failure> {
    if file.to_string_lossy().contains("://") {
        return Err(Failure::Usage("--url-file: expected a file that holds the URL, or `-` for standard input".to_owned()));
    }
    let invalid = |why: &dyn std::fmt::Display| Failure::Usage(format!("--url-file {}: {why}", file.display()));
    match read_file_or_stdin(file, input::SMALL).map_err(|error| invalid(&error))?.trim() {
        "" => Err(invalid(&"it is empty: expected a URL, or use --remove")),
        url => Ok(url.to_owned()),
    }
}
