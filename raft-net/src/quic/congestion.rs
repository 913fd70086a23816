//! Congestion control: quinn's algorithms, with a limit on the bytes in flight.
//!
//! Stream priorities do not help in the queue of a narrow link: a heartbeat waits there behind all that is in flight.
//! Cubic fills such a queue until it overflows, and flow control windows that suit a long path do not prevent that on a
//! short one. So the congestion window is limited in proportion to the path's shortest round trip, and stops
//! growing at a fixed delay in a queue.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{BbrConfig, Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;

/// The first congestion window, and the limit on a path without delay, in bytes. It fills a LAN.
const LAN_WINDOW: u64 = 256 << 10;
/// Each such time in the shortest round trip raises the limit by a stream's window. By default that is 1 Gbit/s.
const ROUND_TRIP_PER_WINDOW: Duration = Duration::from_millis(64);
/// The window does not grow while packets wait for so long in a queue.
const LONGEST_QUEUE: Duration = Duration::from_millis(50);
/// Slow start goes on until the window is this many times the bytes in flight.
///
/// quinn spreads a window over most of a round trip, so an entry that just fits would take nearly two. By itself it
/// widens the window only if more data waits when the acknowledgements come.
const HEADROOM: u64 = 4;

/// How a sender finds out what a path carries. The two ends of a connection need not agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum CongestionControl {
    /// Slows down for every lost packet, as TCP does on most machines.
    #[default]
    Cubic,
    /// Follows the measured bandwidth, so it is much faster on a long link that loses packets. quinn's implementation
    /// is experimental.
    Bbr,
}

/// Makes the controller of each connection.
pub(crate) struct Factory {
    pub(crate) algorithm: CongestionControl,
    pub(crate) stream_window: u32,
}

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let inner = match self.algorithm {
            CongestionControl::Cubic => {
                let mut cubic = CubicConfig::default();
                cubic.initial_window(LAN_WINDOW);
                Arc::new(cubic).build(now, current_mtu)
            }
            CongestionControl::Bbr => {
                let mut bbr = BbrConfig::default();
                bbr.initial_window(LAN_WINDOW);
                Arc::new(bbr).build(now, current_mtu)
            }
        };
        Box::new(Limited {
            inner,
            stream_window: self.stream_window,
            limit: LAN_WINDOW,
            in_flight: 0,
            answered_at: None,
        })
    }
}

struct Limited {
    inner: Box<dyn Controller>,
    stream_window: u32,
    /// Largest window, in bytes.
    limit: u64,
    /// Bytes in flight after the last acknowledgement.
    in_flight: u64,
    /// When the first acknowledgement came.
    answered_at: Option<Instant>,
}

impl Limited {
    /// Whether an acknowledgement must not widen the window. Beyond the limit it never does, or a loss would take
    /// nothing off the window that is in force.
    fn is_wide_enough(&self, app_limited: bool, rtt: &RttEstimator) -> bool {
        // BBR has no slow start. It would take this for a reason to ignore what it measures.
        let Some(threshold) = self.inner.metrics().ssthresh else { return app_limited };
        let window = self.inner.window();
        let lacks_headroom = window < threshold && window < self.in_flight.saturating_mul(HEADROOM);
        let is_queued = window >= LAN_WINDOW && rtt.get().saturating_sub(rtt.min()) > LONGEST_QUEUE;
        window >= self.limit || is_queued || app_limited && !lacks_headroom
    }
}

impl Controller for Limited {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.inner.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.answered_at.get_or_insert(now);
        let for_delay = f64::from(self.stream_window) * rtt.min().div_duration_f64(ROUND_TRIP_PER_WINDOW);
        self.limit = LAN_WINDOW.saturating_add(for_delay as u64);
        self.inner.on_ack(now, sent, bytes, self.is_wide_enough(app_limited, rtt), rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_acked: Option<u64>) {
        self.in_flight = in_flight;
        self.inner.on_end_acks(now, in_flight, app_limited, largest_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        // A node that is dialled before it runs misses the first packets. That says nothing about the path, and must not end
        // slow start: at 200 ms, the window would then need a quarter of a minute to grow.
        if self.answered_at.is_some_and(|answered_at| sent >= answered_at) {
            self.inner.on_congestion_event(now, sent, is_persistent, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.inner.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.inner.window().min(self.limit)
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = self.inner.metrics();
        metrics.congestion_window = self.window();
        metrics
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Limited { inner: self.inner.clone_box(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self.inner.into_any()
    }
}
