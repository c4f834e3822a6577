//! `causeway usage` and `causeway budget`: report the fleet's traffic, and each node's monthly egress budget.

use std::time::SystemTime;

use anyhow::Context;
use causeway_rpc::report::{DAY_SECONDS, day_of};
use causeway_rpc::wire::networks::{Budget, GetBudgetsRequest, GetUsageRequest, Grouping, Report};
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Format, Output, Table, bytes, note};
use crate::cli::args::{By, UsageArgs};
use crate::client::api::receive;
use crate::client::connection::Settings;
use crate::client::machines::{Unanswered, check_complete};
use crate::observe::usage::{Row, columns, csv};

#[derive(Serialize)]
struct UsageView<'a> {
    since: String,
    until: String,
    by: By,
    rows: Vec<Row<'a>>,
    unanswered: &'a [Unanswered],
}

#[derive(Serialize)]
struct BudgetView {
    node: String,
    state: String,
    /// `None`: the node has no budget.
    limit_bytes: Option<u64>,
    used_bytes: u64,
    /// The part of `used_bytes` that this node's predecessors sent.
    inherited_bytes: u64,
    forecast_bytes: u64,
    period_start: String,
    resets_on: String,
}

#[derive(Serialize)]
struct BudgetsView<'a> {
    nodes: Vec<BudgetView>,
    unanswered: &'a [Unanswered],
}

pub(super) async fn run(args: &UsageArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut unanswered = usage(args, settings, output).await?;
    if args.accept_loss {
        let lost: Vec<_> = unanswered.extract_if(.., |node| node.lost).collect();
        if let Err(incomplete) = check_complete(&lost) {
            note(&format!("warning: {incomplete}"));
        }
    } else if unanswered.iter().any(|node| node.lost) {
        note("to accept a report without the lost records, add --accept-loss");
    }
    check_complete(&unanswered)
}

async fn usage(args: &UsageArgs, settings: &Settings, output: &mut Output<'_>) -> Result<Vec<Unanswered>, Failure> {
    let now = SystemTime::now();
    let (first_day, last_day) = (args.since.number(now), args.until.map_or(day_of(now), |until| until.number(now)));
    if first_day > last_day {
        return Err(Failure::Usage(format!("--since {} is after the last day, {}", date(first_day), date(last_day))));
    }
    let by = match args.by {
        By::Network => Grouping::Network,
        By::User => Grouping::User,
        By::Machine => Grouping::Machine,
        By::Node => Grouping::Node,
        By::Protocol => Grouping::Protocol,
    };
    let request = GetUsageRequest {
        first_day,
        last_day,
        by: by.into(),
        network: args.network.clone().unwrap_or_default(),
        ..GetUsageRequest::default()
    };
    let Report { usage, unanswered, .. } = receive(settings.open().await?.networks()?.get_usage(request).await).await?;
    let (rows, unanswered) = (usage.iter().map(|row| Row::new(row, by)).collect(), Unanswered::of(unanswered));
    let view = UsageView { since: date(first_day), until: date(last_day), by: args.by, rows, unanswered: &unanswered };
    match output.format() {
        _ if args.csv => output.raw(&csv(&usage, by).context("failed to write CSV")?)?,
        Format::Jsonl => output.list(&view.rows, |_| Table::default())?,
        Format::Table | Format::Json => output.one(&view, || view.text(by))?,
    }
    Ok(unanswered)
}

impl UsageView<'_> {
    fn text(&self, by: Grouping) -> String {
        let mut table = Table::properties();
        let titles = columns(by).iter().chain(&["sent", "received"]);
        table.push(titles.map(|title| title.to_uppercase()));
        for row in &self.rows {
            table.push(row.texts().map(str::to_owned).chain([row.sent_bytes, row.received_bytes].map(bytes)));
        }
        let total = |of: fn(&Row<'_>) -> u64| bytes(self.rows.iter().map(of).fold(0, u64::saturating_add));
        let (sent, received) = (total(|row| row.sent_bytes), total(|row| row.received_bytes));
        format!("{table}\nclients sent {sent} and received {received} from {} through {} (UTC)\n", self.since, self.until)
    }
}

pub(super) async fn run_budget(settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let Report { mut budgets, unanswered, .. } =
        receive(settings.open().await?.networks()?.get_budgets(GetBudgetsRequest {}).await).await?;
    budgets.sort_by(|a, b| a.node.cmp(&b.node));
    let unanswered = Unanswered::of(unanswered);
    let view = BudgetsView { nodes: budgets.into_iter().map(BudgetView::new).collect(), unanswered: &unanswered };
    if output.format() == Format::Json {
        output.one(&view, String::new)?;
    } else {
        output.list(&view.nodes, budget_table)?;
    }
    check_complete(&unanswered)
}

impl BudgetView {
    fn new(budget: Budget) -> Self {
        Self {
            node: budget.node,
            state: budget.state,
            limit_bytes: Some(budget.limit_bytes).filter(|limit| *limit > 0),
            used_bytes: budget.used_bytes,
            inherited_bytes: budget.inherited_bytes,
            forecast_bytes: budget.forecast_bytes,
            period_start: date(budget.first_day),
            resets_on: date(budget.reset_day),
        }
    }
}

fn budget_table(budgets: &[BudgetView]) -> Table {
    let mut table = Table::new(["NODE", "STATE", "BUDGET", "USED", "FORECAST", "RESETS (UTC)"]);
    for budget in budgets {
        let share = |amount: u64| match budget.limit_bytes {
            Some(limit) => format!("{} ({} %)", bytes(amount), u128::from(amount) * 100 / u128::from(limit)),
            None => bytes(amount),
        };
        let (limit, resets_on) = (budget.limit_bytes.map(bytes).unwrap_or_default(), budget.resets_on.clone());
        table.row([
            budget.node.clone(),
            budget.state.clone(),
            limit,
            share(budget.used_bytes),
            share(budget.forecast_bytes),
            resets_on,
        ]);
    }
    table
}

fn date(day: u32) -> String {
    let start = i64::try_from(u64::from(day) * DAY_SECONDS)
        .ok()
        .and_then(|seconds| time::OffsetDateTime::from_unix_timestamp(seconds).ok());
    start.map_or_else(|| format!("day {day}"), |start| start.date().to_string())
}
