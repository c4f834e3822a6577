//! Captures the reason when a trace collector accepts a batch but rejects some of its spans. The OTLP exporter reports this only
//! as a log event.

use std::fmt::Debug;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// The name of the exporter's log event for rejected spans. The `Rejections` layer must be filtered to receive only this event.
pub(super) const EVENT: &str = "TonicTracesClient.PartialSuccess";

/// The collector's reason for its latest rejection.
#[derive(Clone, Debug, Default)]
pub(super) struct Rejections(Arc<Mutex<Option<String>>>);

impl Rejections {
    pub(super) fn take(&self) -> Option<String> {
        self.0.lock().take()
    }
}

impl<S: Subscriber> Layer<S> for Rejections {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "error_message" {
                *self.0.lock() = Some(format!("{value:?}"));
            }
        });
    }
}
