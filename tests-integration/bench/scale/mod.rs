//! How costs grow with the number of nodes and of presence entries.

mod fleets;
mod presence;

use anyhow::ensure;

const CASES: [&str; 5] = ["6 nodes", "24 nodes", "64 nodes", "100000 entries", "1000000 entries"];

pub(crate) async fn run(only: Option<&str>) -> anyhow::Result<()> {
    ensure!(only.is_none_or(|only| CASES.contains(&only)), "--case needs one of {CASES:?}");
    crate::process::allow_many_files()?;
    for (count, unit) in
        CASES.iter().filter(|case| only.is_none_or(|only| **case == only)).filter_map(|case| case.split_once(' '))
    {
        println!("\nscale: {count} {unit}");
        let stolen = crate::process::stolen_seconds()?;
        if unit == "nodes" {
            fleets::run(count.parse()?).await?
        } else {
            presence::run(count.parse()?).await?
        }
        row("steal, s", crate::process::stolen_seconds()? - stolen);
    }
    Ok(())
}

fn row(label: &str, figure: f64) {
    println!("  {label:44}{figure:10.2}");
}
