//! Measures how costs grow with the number of nodes and of presence entries.

mod fleets;
mod presence;

use anyhow::{bail, ensure};

use crate::process::{allow_many_files, stolen_seconds};

const CASES: [&str; 5] = ["6 nodes", "24 nodes", "64 nodes", "100000 entries", "1000000 entries"];

pub(crate) async fn run(only: Option<&str>) -> anyhow::Result<()> {
    allow_many_files()?;
    let mut failed = Vec::new();
    for case in only.map_or(CASES.to_vec(), |only| vec![only]) {
        println!("\nscale: {case}");
        let stolen = stolen_seconds()?;
        let measured = match case.split_once(' ').and_then(|(count, unit)| Some((count.parse::<u32>().ok()?, unit))) {
            Some((count @ 2.., "nodes")) => fleets::run(count).await,
            Some((count @ 50_000.., "entries")) => presence::run(count as usize).await,
            _ => bail!("--case needs at least 2 nodes or 50000 entries, as in {CASES:?}"),
        };
        row("steal, s", stolen_seconds()? - stolen);
        // A size that is too large for the machine must not hide the cases after it.
        if let Err(error) = measured {
            println!("  failed: {error:#}");
            failed.push(case);
        }
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

fn row(label: &str, figure: f64) {
    println!("  {label:44}{figure:10.2}");
}
