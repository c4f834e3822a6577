//! UDP echo requests through the tailnet, and when they were answered.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use parking_lot::Mutex;

use crate::netns::Host;

/// A pair without an answer for this long is cut off.
const WINDOW: Duration = Duration::from_secs(5);
/// How long a thread waits for a packet before it checks whether to stop.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
struct Answer {
    at: Instant,
    round_trip: Duration,
}

/// The pings of one pair. They stop on drop.
#[derive(Debug)]
pub(super) struct Pings {
    began: Instant,
    answers: Arc<Mutex<Vec<Answer>>>,
    running: Arc<()>,
}

impl Pings {
    /// Starts pinging. `address` is the receiver's address in the tailnet.
    pub(super) fn start(sender: &Host, receiver: &Host, address: Ipv4Addr, interval: Duration) -> anyhow::Result<Self> {
        let echo = bind(receiver, address)?;
        let requests = bind(sender, Ipv4Addr::UNSPECIFIED)?;
        let replies = requests.try_clone()?;
        let target = echo.local_addr()?;
        let began = Instant::now();
        let pings = Self { began, answers: Arc::default(), running: Arc::default() };
        // A request holds the microseconds since `began`. A failed send is a lost ping.
        pings.repeat(move || {
            let mut request = [0; size_of::<u64>()];
            if let Ok((_, source)) = echo.recv_from(&mut request) {
                echo.send_to(&request, source).ok();
            }
        });
        let answers = Arc::clone(&pings.answers);
        pings.repeat(move || {
            let mut reply = [0; size_of::<u64>()];
            if replies.recv(&mut reply).is_ok() {
                let sent = began + Duration::from_micros(u64::from_be_bytes(reply));
                answers.lock().push(Answer { at: Instant::now(), round_trip: sent.elapsed() });
            }
        });
        pings.repeat(move || {
            requests.send_to(&(began.elapsed().as_micros() as u64).to_be_bytes(), target).ok();
            #[expect(clippy::disallowed_methods, reason = "it has a thread of its own")]
            std::thread::sleep(interval);
        });
        Ok(pings)
    }

    /// Repeats `step` on a thread, because the site's runtime blocks while it runs commands.
    fn repeat(&self, step: impl Fn() + Send + 'static) {
        let running = Arc::downgrade(&self.running);
        std::thread::spawn(move || {
            while running.strong_count() > 0 {
                step();
            }
        });
    }

    /// The longest time without an answer, from `since` or the first request until now.
    pub(super) fn longest_pause(&self, since: Instant) -> Duration {
        let mut times = vec![since.max(self.began)];
        times.extend(self.answers.lock().iter().map(|answer| answer.at).filter(|at| *at > since));
        times.push(Instant::now());
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// The shortest round trip in the seconds before `moment`, which a busy machine inflates least. `None` if the pair was cut off.
    pub(super) fn round_trip(&self, moment: Instant) -> Option<Duration> {
        let answers = self.answers.lock();
        answers.iter().filter(|answer| (moment - WINDOW..=moment).contains(&answer.at)).map(|answer| answer.round_trip).min()
    }

    /// Whether a request that was sent after `moment` has been answered.
    pub(super) fn is_answered_since(&self, moment: Instant) -> bool {
        self.answers.lock().last().is_some_and(|answer| answer.at - answer.round_trip > moment)
    }
}

fn bind(host: &Host, address: Ipv4Addr) -> anyhow::Result<UdpSocket> {
    let mut bound = None;
    host.run(async || {
        bound = Some(UdpSocket::bind((address, 0))?);
        Ok(())
    })?;
    let socket = bound.context("bound")?;
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    Ok(socket)
}
