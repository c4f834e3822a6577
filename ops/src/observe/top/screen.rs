//! The layout of the full-screen view.

use std::time::Duration;

use causeway_proto::time::whole_ms;
use causeway_rpc::wire::monitor::{Health, TrafficSample};
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::Sparkline;

use super::Latest;
use super::text::{self, Row};
use crate::base::output::{byte_rate, milliseconds, one_line};

/// Data is marked as stale at this age, even if no refresh has failed yet.
const STALE_AFTER: Duration = Duration::from_secs(5);
/// Shorter terminals get no chart and no blank lines.
const SPACIOUS_HEIGHT: u16 = 20;
const CHART_HEIGHT: u16 = 3;

pub(super) fn draw(frame: &mut Frame<'_>, latest: &Latest, age: Duration) {
    let (snapshot, mut rest) = (&latest.snapshot, frame.area());
    let health = snapshot.fleet.health.clone().unwrap_or_default();
    let (width, gap) = (usize::from(rest.width), u16::from(rest.height >= SPACIOUS_HEIGHT));
    let is_stale = latest.error.is_some() || age >= STALE_AFTER;

    frame.render_widget(title(&health, is_stale), take(&mut rest, 1));
    if is_stale {
        let age = milliseconds(whole_ms(age));
        let why = one_line(latest.error.as_deref().unwrap_or("waiting for an answer"));
        frame.render_widget(Line::from(format!("Last updated {age} ago: {why}")).yellow().bold(), take(&mut rest, 1));
    }
    let findings = text::findings(&health).into_iter().flat_map(|row| wrap(&row, width)).collect();
    let height = rest.height / 3;
    draw_lines(frame, &mut rest, findings, height);

    take(&mut rest, gap);
    frame.render_widget(Line::from(text::traffic(snapshot)), take(&mut rest, 1));
    if gap > 0 {
        draw_chart(frame, &mut rest, &snapshot.fleet.history);
    }

    let (nodes, clients) = (table(text::nodes(snapshot, width)), table(text::clients(snapshot, width)));
    take(&mut rest, gap);
    // Each table may use half of the remaining height, plus whatever the other table does not need.
    let for_clients = u16::try_from(clients.len()).unwrap_or(u16::MAX).saturating_add(gap).min(rest.height / 2);
    let height = rest.height - for_clients;
    draw_lines(frame, &mut rest, nodes, height);
    take(&mut rest, gap);
    let height = rest.height;
    draw_lines(frame, &mut rest, clients, height);
}

/// Splits up to `height` lines off the top of `rest`.
fn take(rest: &mut Rect, height: u16) -> Rect {
    let top = Rect { height: height.min(rest.height), ..*rest };
    *rest = Rect { y: top.bottom(), height: rest.height - top.height, ..*rest };
    top
}

fn title(health: &Health, is_stale: bool) -> Line<'static> {
    // An old "healthy" must not look reassuring.
    let (state, style) = if is_stale { ("stale", style("warning")) } else { (health.state.as_str(), style(&health.state)) };
    Line::from(vec![
        Span::styled(format!(" {} ", one_line(&state.to_uppercase())), style.reversed().bold()),
        format!(" view of {}: {}", one_line(&health.view_of), text::consensus(health)).into(),
        "  q quits".dim(),
    ])
}

fn draw_chart(frame: &mut Frame<'_>, rest: &mut Rect, history: &[TrafficSample]) {
    let shown = &history[history.len().saturating_sub(rest.width.into())..];
    let peak = shown.iter().map(|sample| sample.out_bytes_per_second).fold(0.0, f64::max);
    let span_us = shown.last().zip(shown.first()).map_or(0, |(last, first)| last.at_us.saturating_sub(first.at_us));
    let rates = shown.iter().map(|sample| sample.out_bytes_per_second as u64);
    frame.render_widget(Sparkline::default().data(rates).cyan(), take(rest, CHART_HEIGHT));
    let legend = format!("out over the last {}, peak {}", milliseconds(span_us / 1000), byte_rate(peak));
    frame.render_widget(Line::from(legend).dim(), take(rest, 1));
}

/// Uses at most `height` lines, and says so if some do not fit.
fn draw_lines(frame: &mut Frame<'_>, rest: &mut Rect, mut lines: Vec<Line<'static>>, height: u16) {
    let area = take(rest, height.min(u16::try_from(lines.len()).unwrap_or(u16::MAX)));
    let fitting = usize::from(area.height);
    if lines.len() > fitting && fitting > 2 {
        let hidden = lines.drain(fitting - 1..).count();
        lines.push(Line::from(format!("… {hidden} more lines")).dim());
    }
    frame.render_widget(Text::from(lines), area);
}

fn table(rows: Vec<Row<'_>>) -> Vec<Line<'static>> {
    let line =
        |(index, row): (usize, Row<'_>)| Line::styled(row.text, if index == 0 { Style::new().bold() } else { style(row.state) });
    rows.into_iter().enumerate().map(line).collect()
}

/// Breaks a row at spaces. ratatui can wrap too, but cannot tell how many lines that takes.
fn wrap(row: &Row<'_>, width: usize) -> Vec<Line<'static>> {
    let mut lines: Vec<String> = Vec::new();
    for word in row.text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < width => line.extend([" ", word]),
            Some(_) => lines.push(format!("  {word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines.into_iter().map(|line| Line::styled(line, style(row.state))).collect()
}

/// The style for a severity, or for the state of the fleet or a node.
fn style(state: &str) -> Style {
    Style::new().fg(match state {
        "healthy" => Color::Green,
        "failure" | "failing" | "down" => Color::Red,
        "warning" | "unknown" => Color::Yellow,
        "maintenance" => Color::Cyan,
        _ => Color::Reset,
    })
}

#[cfg(test)]
mod tests {
    use causeway_rpc::wire::monitor::{Client, ClientPage, Finding, Fleet, Node};
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use ratatui::buffer::{Buffer, Cell};

    use super::super::Snapshot;
    use super::*;

    /// 64 nodes, of which the last is drained, and a client with a hostile name.
    fn drained_fleet() -> Latest {
        let node = |index| {
            let (state, verdict) = match index {
                63 => ("maintenance", "maintenance"),
                62 => ("up", "unverified"),
                _ => ("up", "verified"),
            };
            Node { name: format!("n-{index}"), state: state.into(), verdict: verdict.into(), ..Node::default() }
        };
        let message = format!("n-63 is drained {}until\x1b[2J\nnoon", "for a long time ".repeat(5));
        let finding = Finding { code: "drained".into(), severity: "maintenance".into(), message, ..Finding::default() };
        let health = Health { state: "maintenance".into(), view_of: "n-0".into(), findings: vec![finding], ..Health::default() };
        let history = vec![TrafficSample { out_bytes_per_second: 1500.0, ..TrafficSample::default() }; 150];
        let fleet = Fleet { health: Some(health), nodes: (0..64).map(node).collect(), history, ..Fleet::default() };
        let client = Client { name: "a\x1b]0;b\x07".repeat(20), node: "n-7".into(), ..Client::default() };
        Latest::new(Snapshot { fleet, busiest: ClientPage { clients: vec![client], ..ClientPage::default() } })
    }

    fn drawn(latest: &Latest, age_seconds: u64, width: u16, height: u16) -> (String, Buffer) {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).expect("a terminal");
        let buffer =
            terminal.draw(|frame| draw(frame, latest, Duration::from_secs(age_seconds))).expect("a frame").buffer.clone();
        let lines = buffer.content.chunks(width.max(1).into()).flat_map(|line| line.iter().map(Cell::symbol).chain(["\n"]));
        (lines.collect(), buffer)
    }

    #[test]
    fn a_large_fleet_in_maintenance_fits_80_by_24_without_red() {
        let (screen, buffer) = drawn(&drained_fleet(), 0, 80, 24);
        for part in [
            "MAINTENANCE",
            "view of n-0",
            r"until\u{1b}[2J\nnoon",
            "█",
            "n-63  maintenance",
            "n-62  unverified",
            "more lines",
            "…  n-7",
        ] {
            assert!(screen.contains(part), "{part}:\n{screen}");
        }
        assert!(buffer.content.iter().all(|cell| cell.fg != Color::Red && !cell.symbol().contains(char::is_control)));
    }

    #[test]
    fn a_narrow_terminal_leaves_out_whole_columns() {
        let latest = drained_fleet();
        let table_words = |width| -> Vec<String> {
            let (screen, _) = drawn(&latest, 0, width, 200);
            let tables = screen.lines().skip_while(|line| !line.starts_with("NODE"));
            tables.flat_map(str::split_whitespace).map(str::to_owned).collect()
        };
        let whole = table_words(300);
        assert!(whole.iter().any(|word| word == "VERSION"), "{whole:?}");
        for width in 30..90 {
            let cut: Vec<String> = table_words(width).into_iter().filter(|word| !whole.contains(word)).collect();
            assert!(cut.is_empty(), "{cut:?} at width {width}");
        }
    }

    #[test]
    fn stale_data_shows_its_age_at_any_size() {
        let latest = drained_fleet();
        for (width, height) in [0, 1, 7, 40, 300].into_iter().flat_map(|width| (0..25).map(move |height| (width, height))) {
            let (screen, _) = drawn(&latest, 65, width, height);
            let is_shown = screen.contains("STALE") && screen.contains("1 min 5 s ago");
            assert_eq!(is_shown, width >= 40 && height >= 2, "{width}x{height}:\n{screen}");
        }
    }
}
