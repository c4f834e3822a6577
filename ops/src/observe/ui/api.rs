//! The JSON that the front end polls. It is private to the console: `ops/web/src/types.d.ts` describes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use causeway_proto::id::NodeId;
use causeway_proto::key::NodePublic;
use causeway_rpc::report::day_of;
use causeway_rpc::v1;
use causeway_rpc::wire::monitor::{ClientPage, Fleet, ListClientsRequest, ListEventsRequest};
use causeway_rpc::wire::networks::{GetUsageRequest, Grouping, Report, UsageRow};
use http::{StatusCode, header};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::cache::Cache;
use crate::base::failure::Failure;
use crate::base::values::ClientArg;
use crate::client::monitor::{FleetClient, complete_key, drop_cause};
use crate::observe::advice;
use crate::observe::diagnosis::Diagnosis;
use crate::observe::usage::{Row, csv};

/// How long live data is shared. A little less than the interval at which a tab polls it.
const LIVE: Duration = Duration::from_millis(1500);
/// How long usage and budget reports are cached. They are expensive, because every node reads its usage files.
const REPORTS: Duration = Duration::from_secs(10);
/// How long a diagnosis is cached. Each one pings the client for two seconds.
const DIAGNOSES: Duration = Duration::from_secs(5);
const MAX_ROWS: u32 = 100;
const MAX_EVENTS: u32 = 2000;
const MAX_DAYS: u32 = 366;

/// A JSON body, serialised once for all tabs.
type Answer = Result<Bytes, ApiError>;

struct Api {
    client: FleetClient,
    fleet: Cache<FleetQuery, Answer>,
    clients: Cache<ClientsQuery, Answer>,
    refusals: Cache<ClientsQuery, Answer>,
    diagnoses: Cache<DiagnosisQuery, Answer>,
    derp_map: Cache<(), Answer>,
    trace: Cache<TraceQuery, Answer>,
    events: Cache<EventsQuery, Answer>,
    usage: Cache<(Grouping, u32), Result<Arc<Report>, ApiError>>,
    budgets: Cache<(), Answer>,
}

pub(super) fn router(client: FleetClient) -> Router {
    let api = Api {
        client,
        fleet: Cache::new(LIVE),
        clients: Cache::new(LIVE),
        refusals: Cache::new(LIVE),
        diagnoses: Cache::new(DIAGNOSES),
        derp_map: Cache::new(LIVE),
        trace: Cache::new(LIVE),
        events: Cache::new(LIVE),
        usage: Cache::new(REPORTS),
        budgets: Cache::new(REPORTS),
    };
    Router::new()
        .route("/fleet", get(fleet))
        .route("/clients", get(clients))
        .route("/refusals", get(refusals))
        .route("/diagnosis", get(diagnosis))
        .route("/derpmap", get(derp_map))
        .route("/trace", get(trace))
        .route("/events", get(events))
        .route("/usage", get(usage))
        .route("/usage-csv", get(usage_csv))
        .route("/budgets", get(budgets))
        .with_state(Arc::new(api))
}

#[derive(Clone)]
pub(super) struct ApiError {
    status: StatusCode,
    message: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        let status = match failure {
            Failure::Usage(_) => StatusCode::BAD_REQUEST,
            Failure::NotFound(_) => StatusCode::NOT_FOUND,
            _ => StatusCode::BAD_GATEWAY,
        };
        Self::new(status, failure.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "error": self.message }))).into_response()
    }
}

fn encode(value: &impl Serialize) -> Answer {
    let encoded = serde_json::to_vec(value);
    encoded.map(Bytes::from).map_err(|error| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

fn respond(answer: Answer) -> Response {
    answer.map(|body| ([(header::CONTENT_TYPE, "application/json")], body)).into_response()
}

fn at_most(name: &str, value: u32, max: u32) -> Result<u32, Failure> {
    (1..=max).contains(&value).then_some(value).ok_or_else(|| Failure::Usage(format!("invalid {name}: expected 1 to {max}")))
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq, Hash)]
struct FleetQuery {
    #[serde(default)]
    history: bool,
}

#[derive(Serialize)]
struct FleetWithAdvice {
    #[serde(flatten)]
    fleet: Fleet,
    advice: Value,
}

async fn fleet(State(api): State<Arc<Api>>, Query(query): Query<FleetQuery>) -> Response {
    let call = async {
        let fleet = api.client.fleet(query.history).await?;
        let advice = json!({
            "restrict_admission": advice::RESTRICT_ADMISSION,
            "no_link": advice::NO_LINK,
            "silent_relay": advice::SILENT_RELAY,
            "order_unknown": advice::ORDER_UNKNOWN,
        });
        encode(&FleetWithAdvice { fleet, advice })
    };
    respond(api.fleet.get(query, call).await)
}

#[derive(Deserialize, Default, Clone, PartialEq, Eq, Hash)]
#[serde(default)]
struct ClientsQuery {
    search: String,
    exact: bool,
    offset: u32,
    limit: u32,
}

impl ClientsQuery {
    fn request(&self) -> Result<ListClientsRequest, Failure> {
        let Self { search, exact, offset, limit } = self.clone();
        Ok(ListClientsRequest { search, exact, offset, limit: at_most("limit", limit, MAX_ROWS)?, measure: false })
    }
}

async fn refusals(State(api): State<Arc<Api>>, Query(query): Query<ClientsQuery>) -> Response {
    let call = async { encode(&api.client.refusals(query.request()?).await?) };
    respond(api.refusals.get(query.clone(), call).await)
}

#[derive(Deserialize, Clone, PartialEq, Eq, Hash)]
struct DiagnosisQuery {
    /// The client, in any form that `causeway client get` accepts.
    client: String,
}

async fn diagnosis(State(api): State<Arc<Api>>, Query(query): Query<DiagnosisQuery>) -> Response {
    let call = async {
        let typed: ClientArg = query.client.parse().map_err(|error| Failure::Usage(format!("invalid client: {error}")))?;
        encode(&Diagnosis::of(&api.client, &typed).await?)
    };
    respond(api.diagnoses.get(query.clone(), call).await)
}

async fn derp_map(State(api): State<Arc<Api>>) -> Response {
    respond(api.derp_map.get((), async { Ok(api.client.derp_map().await?.into()) }).await)
}

async fn clients(State(api): State<Arc<Api>>, Query(query): Query<ClientsQuery>) -> Response {
    let call = async {
        let ClientPage { clients, total, unanswered } = api.client.clients(query.request()?).await?;
        let reasons = clients.iter().flat_map(|client| client.drops_to.keys().chain(client.drops_from.keys()));
        let drop_causes: BTreeMap<&String, &str> = reasons.map(|reason| (reason, drop_cause(reason))).collect();
        encode(&json!({ "clients": clients, "total": total, "unanswered": unanswered, "drop_causes": drop_causes }))
    };
    respond(api.clients.get(query.clone(), call).await)
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq, Hash)]
struct EventsQuery {
    limit: u32,
}

async fn events(State(api): State<Arc<Api>>, Query(query): Query<EventsQuery>) -> Response {
    let call = async {
        let request = ListEventsRequest { limit: at_most("limit", query.limit, MAX_EVENTS)?, ..ListEventsRequest::default() };
        encode(&json!({ "events": api.client.events(request).await?.events }))
    };
    respond(api.events.get(query, call).await)
}

/// Each end is a key, or the name of a connected client.
#[derive(Deserialize, Clone, PartialEq, Eq, Hash)]
struct TraceQuery {
    from: String,
    to: String,
}

async fn trace(State(api): State<Arc<Api>>, Query(query): Query<TraceQuery>) -> Response {
    let call = async {
        let ((src, from), (dst, to)) = tokio::try_join!(find_end(&api.client, &query.from), find_end(&api.client, &query.to))?;
        let v1::TraceResponse { hops, delivered, unanswered, start } = api.client.trace(src, dst).await?;
        let hops = hops.into_iter().map(|hop| {
            json!({
                "node_id": NodeId(hop.node_id).to_string(),
                "role": v1::HopRole::told(hop.hop_role, &hop.role),
                "action": v1::HopAction::told(hop.hop_action, &hop.action),
                "drop_reason": v1::DropReason::told(hop.dropped, &hop.drop_reason),
                "why": hop.why,
            })
        });
        let unanswered = unanswered.map(|node| json!({ "node_id": NodeId(node.node_id).to_string(), "why": node.why }));
        encode(&json!({
            "from": from,
            "to": to,
            "start": start,
            "hops": Value::from_iter(hops),
            "delivered": delivered,
            "unanswered": unanswered,
        }))
    };
    respond(api.trace.get(query.clone(), call).await)
}

/// The key that `text` stands for, and its description, which has a connection if the client is connected.
async fn find_end(client: &FleetClient, text: &str) -> Result<(NodePublic, Value), Failure> {
    let typed = NodePublic::from_typed(text).ok();
    let search = typed.map_or_else(|| text.to_owned(), |key| key.to_text());
    if search.is_empty() {
        return Err(Failure::Usage("a path needs two clients: give the name or key of each".to_owned()));
    }
    let find = |search| client.clients(ListClientsRequest { search, exact: true, ..ListClientsRequest::default() });
    let mut found = find(search).await?.clients;
    if found.is_empty()
        && let Some(key) = client.call(|operator| async move { complete_key(&operator, text).await }).await?
    {
        found = find(key.to_text()).await?.clients;
    }
    if found.iter().any(|other| other.key != found[0].key) {
        return Err(Failure::Usage(format!("several clients are named \"{text}\": use a key")));
    }
    let key = typed.or_else(|| NodePublic::from_typed(&found.first()?.key).ok());
    let key = key.ok_or_else(|| Failure::NotFound(format!("no connected client is named \"{text}\"")))?;
    Ok((key, json!({ "key": key.to_text(), "connection": found.first() })))
}

#[derive(Deserialize)]
struct UsageQuery {
    by: String,
    /// The number of days, including today.
    days: u32,
}

impl UsageQuery {
    async fn report(&self, api: &Api) -> Result<(Grouping, Arc<Report>), ApiError> {
        let by = Grouping::from_str_name(&format!("GROUPING_{}", self.by.to_uppercase()))
            .ok_or_else(|| Failure::Usage("invalid by: expected network, user, machine, node or protocol".to_owned()))?;
        let (days, last_day) = (at_most("days", self.days, MAX_DAYS)?, day_of(SystemTime::now()));
        let request = GetUsageRequest {
            first_day: last_day.saturating_sub(days - 1),
            last_day,
            by: by.into(),
            ..GetUsageRequest::default()
        };
        Ok((by, api.usage.get((by, days), async { Ok(Arc::new(api.client.usage(request).await?)) }).await?))
    }
}

/// The whole report, as one JSON string.
async fn usage_csv(State(api): State<Arc<Api>>, Query(query): Query<UsageQuery>) -> Result<Json<Value>, ApiError> {
    let (by, report) = query.report(&api).await?;
    Ok(Json(String::from_utf8_lossy(&csv(&report.usage, by).map_err(Failure::from)?).into()))
}

#[derive(Deserialize)]
struct PageQuery {
    offset: usize,
    limit: u32,
}

async fn usage(
    State(api): State<Arc<Api>>,
    Query(query): Query<UsageQuery>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Value>, ApiError> {
    let limit = at_most("limit", page.limit, MAX_ROWS)?;
    let (by, report) = query.report(&api).await?;
    let sum = |of: fn(&UsageRow) -> u64| report.usage.iter().map(of).fold(0, u64::saturating_add);
    let rows = report.usage.iter().skip(page.offset).take(limit as usize).map(|row| Row::new(row, by));
    Ok(Json(json!({
        "rows": Vec::from_iter(rows),
        "total": report.usage.len(),
        "sent_bytes": sum(|row| row.sent_bytes),
        "received_bytes": sum(|row| row.received_bytes),
        "unanswered": unanswered(&report),
    })))
}

async fn budgets(State(api): State<Arc<Api>>) -> Response {
    let call = async {
        let report = api.client.budgets().await?;
        let budgets = report.budgets.iter().map(|budget| {
            json!({
                "node": budget.node,
                "state": budget.state,
                "limit_bytes": budget.limit_bytes,
                "used_bytes": budget.used_bytes,
                "forecast_bytes": budget.forecast_bytes,
                "reset_day": budget.reset_day,
            })
        });
        encode(&json!({ "budgets": Value::from_iter(budgets), "unanswered": unanswered(&report) }))
    };
    respond(api.budgets.get((), call).await)
}

fn unanswered(report: &Report) -> Value {
    report.unanswered.iter().map(|node| json!({ "node": node.node, "why": node.why })).collect()
}
