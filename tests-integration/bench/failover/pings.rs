//! Twenty UDP echo requests a second through the tailnet, and when they were answered.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use causeway_tests_integration::netns::Host;
use parking_lot::Mutex;

const INTERVAL: Duration = Duration::from_millis(50);
/// Steady pings have no pause this long.
const PAUSE_MIN: Duration = Duration::from_secs(1);

type Answers = Mutex<Vec<Instant>>;

/// They stop on drop.
pub(super) struct Pings {
    began: Instant,
    answers: Arc<Answers>,
    running: Arc<()>,
}

impl Pings {
    /// `address` is the receiver's in the tailnet.
    pub(super) fn start(sender: &Host, receiver: &Host, address: Ipv4Addr) -> anyhow::Result<Self> {
        let echo = bind(receiver, address)?;
        let requests = bind(sender, Ipv4Addr::UNSPECIFIED)?;
        let replies = requests.try_clone()?;
        let target = echo.local_addr()?;
        let pings = Self { began: Instant::now(), answers: Arc::default(), running: Arc::default() };
        // A failed send is a lost ping.
        pings.repeat(move |_| {
            if let Ok((_, source)) = echo.recv_from(&mut [0]) {
                echo.send_to(&[0], source).ok();
            }
        });
        pings.repeat(move |answers| {
            if replies.recv(&mut [0]).is_ok() {
                answers.lock().push(Instant::now());
            }
        });
        pings.repeat(move |_| {
            requests.send_to(&[0], target).ok();
            #[expect(clippy::disallowed_methods, reason = "it has a thread of its own")]
            std::thread::sleep(INTERVAL);
        });
        Ok(pings)
    }

    /// Repeats `step` on a thread, because the site's runtime blocks while it runs commands.
    fn repeat(&self, step: impl Fn(&Answers) + Send + 'static) {
        let answers = Arc::clone(&self.answers);
        let running = Arc::downgrade(&self.running);
        std::thread::spawn(move || {
            while running.strong_count() > 0 {
                step(&answers);
            }
        });
    }

    /// Waits for the first answer, and returns how long it took, or else `limit`.
    pub(super) async fn first_answer(&self, limit: Duration) -> Duration {
        while self.answers.lock().is_empty() && self.began.elapsed() < limit {
            tokio::time::sleep(INTERVAL).await;
        }
        self.answers.lock().first().map_or(limit, |first| *first - self.began)
    }

    /// The longest time without an answer, from `since` until now.
    pub(super) fn longest_pause(&self, since: Instant) -> Duration {
        let mut times = vec![since];
        times.extend(self.answers.lock().iter().filter(|answer| **answer > since));
        times.push(Instant::now());
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// Whether the last `period` had no pause.
    pub(super) fn are_steady(&self, period: Duration) -> bool {
        self.longest_pause(Instant::now() - period) < PAUSE_MIN
    }
}

fn bind(host: &Host, address: Ipv4Addr) -> anyhow::Result<UdpSocket> {
    let mut bound = None;
    host.run(async || {
        bound = Some(UdpSocket::bind((address, 0))?);
        Ok(())
    })?;
    let socket = bound.context("bound")?;
    socket.set_read_timeout(Some(PAUSE_MIN))?;
    Ok(socket)
}
