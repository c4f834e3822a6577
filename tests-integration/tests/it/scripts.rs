//! Suites written in shell, HCL and Go. Running them as tests lets the runner schedule, time and count them with the rest.

use std::process::Command;

use anyhow::{Context as _, ensure};
use causeway_test_support::fixture;
use causeway_tests_integration::programs::{Programs, repository};

/// The script inherits this test's output, so its `skipped:` line marks the test as skipped.
fn run(command: &mut Command) -> anyhow::Result<()> {
    command.current_dir(repository()).env("CAUSEWAY_BIN_DIR", Programs::get()?.dir());
    let status = command.status().with_context(|| format!("failed to run {command:?}"))?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}

fn suite(script: &str, arguments: &[&str]) -> anyhow::Result<()> {
    run(Command::new(repository().join("ops").join(script)).arg(Programs::get()?.dir()).args(arguments))
}

fn cloud_suite(name: &str) -> anyhow::Result<()> {
    let Some(script) = fixture("clouds") else { return Ok(()) };
    run(Command::new(script).arg(name))
}

#[test]
fn black_box_sample_violates_no_assertion() -> anyhow::Result<()> {
    let Some(chaos) = fixture("chaos") else { return Ok(()) };
    let logs = concat!(env!("CARGO_TARGET_TMPDIR"), "/chaos");
    run(Command::new(chaos).arg("-bin").arg(Programs::get()?.dir()).args(["-out", logs, "sample"]))
}

#[test]
fn terraform_modules_pass_their_tests() -> anyhow::Result<()> {
    run(Command::new("make").arg("terraform-test"))
}

#[test]
fn cloud_modules_work_against_a_simulated_cloud() -> anyhow::Result<()> {
    cloud_suite("mocks")
}

#[test]
fn the_package_is_reproducible_and_its_service_is_confined() -> anyhow::Result<()> {
    suite("package/tests/contents", &[])
}

#[test]
#[ignore = "takes minutes: make fleet-test"]
fn fleet_test_of_the_package_on_a_booted_machine() -> anyhow::Result<()> {
    suite("package/tests/booted", &[])
}

#[test]
#[ignore = "takes minutes: make fleet-test"]
fn fleet_test_of_a_cloud_fleet_on_booted_machines() -> anyhow::Result<()> {
    cloud_suite("booted")
}

#[test]
#[ignore = "downloads 2 GB: make aws-test"]
fn aws_modules_work_with_the_real_provider() -> anyhow::Result<()> {
    cloud_suite("aws")
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_the_readme_with_a_domain() -> anyhow::Result<()> {
    suite("package/tests/journey", &["domain"])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_the_readme_with_a_bare_address() -> anyhow::Result<()> {
    suite("package/tests/journey", &["address"])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_the_readme_behind_nginx() -> anyhow::Result<()> {
    suite("package/tests/journey", &["nginx"])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_one_server_that_also_runs_headscale() -> anyhow::Result<()> {
    suite("package/tests/journey-one-server", &[])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_the_everyday_changes() -> anyhow::Result<()> {
    suite("package/tests/journey-changes", &[])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_terraform_from_two_checkouts() -> anyhow::Result<()> {
    suite("package/tests/journey-terraform", &["new"])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_terraform_adopting_a_fleet() -> anyhow::Result<()> {
    suite("package/tests/journey-terraform", &["adopt"])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_terraform_with_acme() -> anyhow::Result<()> {
    suite("package/tests/journey-terraform", &["acme"])
}

#[test]
fn a_derper_service_needs_only_a_new_image() -> anyhow::Result<()> {
    suite("package/tests/docker-derper", &[])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_the_compose_file_with_headscale_and_tailscale_clients() -> anyhow::Result<()> {
    suite("package/tests/docker-stack", &[])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_the_volumes_of_an_earlier_compose_file() -> anyhow::Result<()> {
    suite("package/tests/docker-adopt", &[])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_upgrading_the_shipped_stack() -> anyhow::Result<()> {
    suite("package/tests/docker-upgrade", &["shipped"])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_upgrading_an_earlier_override() -> anyhow::Result<()> {
    suite("package/tests/docker-upgrade", &["override"])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_replacing_the_first_relay_container() -> anyhow::Result<()> {
    suite("package/tests/docker-replace", &[])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_containers_behind_traefik() -> anyhow::Result<()> {
    suite("package/tests/docker-proxy", &["traefik"])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_containers_behind_caddy() -> anyhow::Result<()> {
    suite("package/tests/docker-proxy", &["caddy"])
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_the_chart_through_a_restart_and_scaling() -> anyhow::Result<()> {
    suite("helm/tests/chart", &[])
}
