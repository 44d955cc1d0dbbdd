//! Checks that the simulated network passes the socket conformance suite, and injects faults as
//! configured.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::cluster::gossip::PeerLatency;
use sprawl_core::ids::{Boot, ClusterId, DiskId};
use sprawl_io::peer::{
    CallError, Inbound, KnownBoots, Lane, Network, NotDelivered, Options, Peers, Sockets, Unknown,
};
use sprawl_io::testing::network::{Harness, check};
use tokio::time::{Instant, sleep, timeout};

use crate::env::net::*;

const TIMEOUT: Duration = Duration::from_secs(30);

fn run<T>(seed: u64, test: impl Future<Output = T>) -> T {
    madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default()).block_on(test)
}

fn machine(number: u8) -> IpAddr {
    [10, 1, 0, number].into()
}

fn address(number: u8) -> SocketAddr {
    (machine(number), 7946).into()
}

fn net(seed: u64) -> SimNetwork {
    SimNetwork::new(LinkConfig::reliable((500, 5_000)), SimRng::new(seed, 0))
}

fn node(net: &SimNetwork, number: u8, boot: u64) -> (Peers<SimSockets>, Inbound) {
    let sockets = net.bind(address(number)).expect("the address is free");
    let entropy = [number + 64 * boot as u8; 32];
    let node = (DiskId(number.into()), Boot(boot));
    let options = Options::new(node, address(number), entropy);
    Peers::start(sockets, Options { cluster: Some(ClusterId(1)), ..options })
}

fn echo(inbound: &mut Inbound, lane: Lane) {
    let mut lane = inbound.lane(lane);
    tokio::spawn(async move {
        while let Some(incoming) = lane.recv().await {
            if let Some(answer) = incoming.answer {
                answer.answer(incoming.body);
            }
        }
    });
}

/// Starts two nodes, of which the second echoes requests.
fn pair(net: &SimNetwork) -> (Peers<SimSockets>, Peers<SimSockets>) {
    let (one, _) = node(net, 1, 1);
    let (other, mut inbound) = node(net, 2, 1);
    echo(&mut inbound, Lane::Control);
    tokio::spawn(async move {
        // The other lanes stay open.
        let _inbound = inbound;
        std::future::pending::<()>().await;
    });
    (one, other)
}

async fn call(from: &Peers<SimSockets>, wait: Duration) -> Result<Bytes, CallError> {
    from.call(address(2), Lane::Control, Bytes::from_static(b"x"), wait).await
}

/// Returns the time until a call succeeds.
async fn time_to_recover(from: &Peers<SimSockets>) -> Duration {
    let started = Instant::now();
    let calls = async { while call(from, Duration::from_secs(1)).await.is_err() {} };
    timeout(TIMEOUT, calls).await.expect("a call succeeds after healing");
    started.elapsed()
}

struct SimHarness {
    net: SimNetwork,
    last: u8,
}

impl Harness for SimHarness {
    type Sockets = SimSockets;

    async fn fresh(&mut self) -> SimSockets {
        self.last += 1;
        self.net.bind(address(self.last)).expect("the address is free")
    }

    async fn again(&mut self, at: SocketAddr) -> SimSockets {
        loop {
            match self.net.bind(at) {
                Ok(sockets) => return sockets,
                // The previous process's tasks release the address shortly.
                Err(_) => sleep(Duration::from_millis(1)).await,
            }
        }
    }
}

#[test]
fn simulated_network_passes_conformance_suite() {
    for seed in 0..3 {
        run(seed, async { check(&mut SimHarness { net: net(seed), last: 0 }).await });
    }
}

#[test]
fn machine_without_power_is_silent() {
    run(1, async {
        let net = net(1);
        let (one, other) = pair(&net);
        assert!(call(&one, TIMEOUT).await.is_ok());
        let started = Instant::now();
        net.lose_power(machine(2));
        other.close();
        assert_eq!(call(&one, TIMEOUT).await, Err(Unknown::Broken.into()));
        let took = started.elapsed();
        let silence = Duration::from_millis(2_900)..Duration::from_millis(4_100);
        assert!(silence.contains(&took), "the failure is detected by a timeout, but took {took:?}");
        assert_eq!(one.counters().silent.get(), 1);
        let started = Instant::now();
        let unreachable = call(&one, TIMEOUT).await;
        let lost =
            matches!(&unreachable, Err(CallError::NotDelivered(NotDelivered::Unreachable(_))));
        assert!(lost, "{unreachable:?}");
        assert!(started.elapsed() >= Duration::from_secs(2), "connecting also times out");
        drop(other);
        let (_two, mut inbound) = node(&net, 2, 2);
        echo(&mut inbound, Lane::Control);
        assert!(time_to_recover(&one).await < Duration::from_secs(4));
    });
}

#[test]
fn exiting_process_closes_its_connections() {
    run(2, async {
        let net = net(2);
        let (one, other) = pair(&net);
        assert!(call(&one, TIMEOUT).await.is_ok());
        let started = Instant::now();
        other.close();
        drop(other);
        sleep(Duration::from_millis(100)).await;
        let refused = call(&one, TIMEOUT).await;
        assert!(matches!(refused, Err(CallError::NotDelivered(_))), "{refused:?}");
        assert!(started.elapsed() < Duration::from_secs(1), "a call to a dead process fails fast");
    });
}

#[test]
fn unaccepted_connection_of_dead_process_does_not_block_the_network() {
    run(4, async {
        let net = net(4);
        let sockets = net.bind(address(3)).expect("the address is free");
        let dialer = net.bind(address(4)).expect("the address is free");
        let halves = dialer.connect(address(3)).await.expect("the listener is bound");
        sleep(TIMEOUT).await;
        // The connection is idle, and has not been accepted.
        drop(sockets);
        let (one, _other) = pair(&net);
        assert!(time_to_recover(&one).await < Duration::from_secs(4));
        drop(halves);
    });
}

#[test]
fn link_directions_are_cut_independently() {
    for (from, to) in [(1, 2), (2, 1)] {
        run(3, async {
            let net = net(3);
            let (one, other) = pair(&net);
            assert!(call(&one, TIMEOUT).await.is_ok());
            net.cut(machine(from), machine(to));
            let started = Instant::now();
            let cut = call(&one, TIMEOUT).await;
            assert_eq!(cut, Err(Unknown::Broken.into()), "{from} to {to}");
            let took = started.elapsed();
            assert!(
                took > Duration::from_secs(2),
                "the cut is detected only by a timeout, but took {took:?}"
            );
            let cut = call(&one, TIMEOUT).await;
            assert!(matches!(cut, Err(CallError::NotDelivered(_))), "{cut:?}");
            // Datagrams still pass in the other direction.
            let before = net.counts().lost;
            for (peers, to) in [(&one, 2), (&other, 1)] {
                peers.datagram(address(to), Bytes::from_static(b"x"));
            }
            sleep(Duration::from_millis(50)).await;
            assert_eq!(net.counts().lost - before, 1, "one direction is open");
            net.heal();
            assert!(time_to_recover(&one).await < Duration::from_secs(4));
        });
    }
}

#[test]
fn bandwidth_limit_queues_data_until_healed() {
    run(5, async {
        let net = net(5);
        let (one, _other) = pair(&net);
        let large = || Bytes::from(vec![0; 50_000]);
        let send = || one.call(address(2), Lane::Control, large(), TIMEOUT);
        assert!(send().await.is_ok());
        net.set(machine(1), machine(2), |link| link.bytes_per_ms = 100);
        let started = Instant::now();
        assert!(send().await.is_ok());
        let half = Duration::from_millis(500);
        assert!((half..2 * half).contains(&started.elapsed()), "{:?}", started.elapsed());
        let started = Instant::now();
        let (first, second) = tokio::join!(send(), async {
            sleep(half / 5).await;
            net.heal();
            send().await
        });
        assert!(first.is_ok() && second.is_ok());
        assert!(started.elapsed() < half, "healing releases queued data");
    });
}

#[test]
fn connection_survives_a_short_cut() {
    run(4, async {
        let net = net(4);
        let (one, _other) = pair(&net);
        assert!(call(&one, TIMEOUT).await.is_ok());
        net.partition(&[machine(1)], &[machine(2)]);
        let healing = async {
            sleep(Duration::from_millis(900)).await;
            net.heal();
        };
        let (answer, ()) = tokio::join!(call(&one, TIMEOUT), healing);
        assert!(answer.is_ok(), "data in flight is retransmitted: {answer:?}");
        assert_eq!(one.counters().outbound.get(), 1);
        assert_eq!(net.counts().connections, 1);
    });
}

/// Sends 2,000 numbered datagrams, and returns the numbers in order of arrival.
fn arrivals(seed: u64, change: impl Fn(&mut LinkConfig)) -> Vec<u32> {
    run(seed, async {
        let net = net(seed);
        let sockets = [1, 2].map(|number| net.bind(address(number)).expect("the address is free"));
        net.set(machine(1), machine(2), change);
        let mut arrived = Vec::new();
        for number in 0..2_000_u32 {
            let sent = sockets[0].send_datagram(address(2), &number.to_le_bytes());
            assert!(sent.is_ok());
            sleep(Duration::from_micros(100)).await;
        }
        let mut buffer = [0; 4];
        let all = async {
            loop {
                let (length, from) = sockets[1]
                    .receive_datagram(&mut buffer)
                    .await
                    .expect("receiving does not fail");
                assert_eq!((length, from), (4, address(1)));
                arrived.push(u32::from_le_bytes(buffer));
            }
        };
        assert!(
            timeout(Duration::from_secs(3), all).await.is_err(),
            "receiving ends only by the timeout"
        );
        arrived
    })
}

#[test]
fn datagrams_are_lost_duplicated_and_reordered_as_configured() {
    let steady = |link: &mut LinkConfig| link.latency_us = (700, 700);
    assert_eq!(arrivals(5, steady), (0..2_000).collect::<Vec<_>>());
    let lossy = arrivals(5, |link| {
        steady(link);
        link.loss_permille = 100;
    });
    assert!((1_700..1_900).contains(&lossy.len()), "{} of 2000", lossy.len());
    assert!(lossy.is_sorted());
    let duplicated = arrivals(5, |link| {
        steady(link);
        link.duplicate_permille = 100;
    });
    assert!((2_100..2_300).contains(&duplicated.len()), "{} of 2000", duplicated.len());
    let reordered = arrivals(5, |_| {});
    assert_eq!(reordered.len(), 2_000);
    assert!(!reordered.is_sorted(), "latency is sampled per datagram");
    let tail = arrivals(5, |link| {
        steady(link);
        link.tail_permille = 20;
        link.tail_us_max = 500_000;
    });
    let late = tail.iter().zip(0..).filter(|(found, expected)| *found < expected).count();
    assert!((10..2_000).contains(&late) && !tail.is_sorted(), "{late} datagrams arrived late");
    assert!(arrivals(5, |link| link.cut = true).is_empty());
}

#[test]
fn same_seed_gives_same_arrival_order() {
    let bad = |link: &mut LinkConfig| {
        link.loss_permille = 50;
        link.duplicate_permille = 50;
        link.tail_permille = 50;
        link.tail_us_max = 100_000;
    };
    assert_eq!(arrivals(6, bad), arrivals(6, bad));
    assert_ne!(arrivals(6, bad), arrivals(7, bad));
}

/// Packet loss delays a connection, but neither reorders nor loses its bytes.
#[test]
fn connection_delivers_everything_in_order_over_a_lossy_link() {
    run(8, async {
        let net = net(8);
        let (one, _) = node(&net, 1, 1);
        let (_two, mut inbound) = node(&net, 2, 1);
        for (from, to) in [(1, 2), (2, 1)] {
            net.set(machine(from), machine(to), |link| {
                link.loss_permille = 100;
                link.tail_permille = 50;
                link.tail_us_max = 300_000;
            });
        }
        let mut lane = inbound.lane(Lane::Data);
        let body = |number: usize| -> Bytes { vec![number as u8; number * 97 % 40_000].into() };
        for number in 0..500 {
            one.tell(address(2), Lane::Data, body(number));
        }
        for number in 0..500 {
            let incoming = timeout(TIMEOUT, lane.recv())
                .await
                .expect("the message arrives in time")
                .expect("the lane is open");
            assert!(incoming.body == body(number), "message {number}");
        }
    });
}

/// Starts three registered members. Returns them, and the receivers of the third.
fn members(net: &SimNetwork) -> ([Peers<SimSockets>; 3], Inbound) {
    let mut known = KnownBoots::default();
    let [(one, _), (two, _), (three, inbound)] = [1_u8, 2, 3].map(|number| {
        let options = Options::new((DiskId(number.into()), Boot(1)), address(number), [number; 32]);
        known.registered.insert(options.disk, (options.boot, options.run));
        known.addresses.insert(options.disk, options.address);
        let sockets = net.bind(options.address).expect("the address is free");
        Peers::start(sockets, Options { cluster: Some(ClusterId(1)), ..options })
    });
    let all = [one, two, three];
    all.iter().for_each(|node| node.know(known.clone()));
    (all, inbound)
}

#[test]
fn bypass_of_a_congested_link_is_faster_and_loses_and_reorders_nothing() {
    let ms = Duration::from_millis;
    run(1, async {
        let net = net(1);
        let ([sender, relay, _target], mut inbound) = members(&net);
        let mut lane = inbound.lane(Lane::Data);
        let started = Instant::now();
        net.set(machine(1), machine(3), |link| link.latency_us = (200_000, 200_000));
        let latencies = [(2_u8, 5), (3, 200)].map(|(number, millis)| {
            let disk = DiskId(number.into());
            let round_trip = Some(ms(millis));
            (address(number), PeerLatency { disk, round_trip, is_congested: number == 3 })
        });
        sender.report_latencies(latencies.into());
        tokio::spawn(async move {
            for number in 0..=u64::MAX {
                tokio::time::sleep_until(started + ms(10 * number)).await;
                sender.tell(address(3), Lane::Data, number.to_string().into());
            }
        });
        let mut relayed = 0;
        for number in 0..4_000_u64 {
            let incoming = timeout(TIMEOUT, lane.recv()).await.expect("it arrives");
            assert_eq!(incoming.expect("a message").body, number.to_string());
            let delay = started.elapsed().saturating_sub(ms(10 * number));
            match number {
                200 => assert!(delay >= ms(200), "{delay:?} over the direct link"),
                1_000 => {
                    assert!(delay < ms(30), "{delay:?} through the relay");
                    net.heal();
                }
                3_000 => relayed = relay.counters().bytes_relayed.get(),
                _ => {}
            }
        }
        assert_eq!(relay.counters().bytes_relayed.get(), relayed, "the direct link is back in use");
    });
}
