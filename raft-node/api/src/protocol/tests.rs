//! The bytes, one by one.

use super::*;

const GROUP: GroupId = GroupId(1);

fn frames(bytes: &[u8]) -> Vec<Frame> {
    let mut reader = FrameReader::new(1 << 20);
    let mut frames = Vec::new();
    // Byte by byte: a frame must come out the moment it is complete, never before.
    for byte in bytes {
        reader.push(&[*byte]);
        frames.extend(reader.next_frame().unwrap());
    }
    assert!(reader.buf.is_empty());
    frames
}

/// Clients and servers of different versions exchange these bytes.
#[test]
fn requests_are_fixed() {
    let change = MemberChange {
        learners: vec![NodeId(4)],
        info: vec![(NodeId(4), MemberInfo { address: "h:1".into(), name: "n".into() })],
        ..MemberChange::default()
    };
    let requests: [(Request, &[u8]); 11] = [
        (
            Request::Backup { group: GROUP, piece: BackupPiece::first(5, true).next() },
            b"\x22\0\0\0\x07\0\0\0\0\0\0\0\x07\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01",
        ),
        (
            Request::Write { group: GROUP, command: Bytes::from_static(b"cmd") },
            b"\x14\0\0\0\x07\0\0\0\0\0\0\0\x01\x01\0\0\0\0\0\0\0cmd",
        ),
        (
            Request::Read { group: GROUP, consistency: Consistency::Linearizable, query: Bytes::from_static(b"q") },
            b"\x13\0\0\0\x07\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0\0\0q",
        ),
        (
            Request::Read { group: GROUP, consistency: Consistency::Stale, query: Bytes::new() },
            b"\x12\0\0\0\x07\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0\0\x01",
        ),
        (
            Request::Member { group: GROUP, change: Box::new(change) },
            b"\x1f\0\0\0\x07\0\0\0\0\0\0\0\x05\x01\0\0\0\0\0\0\0\0\x01\x04\0\x01\x04\x03h:1\x01n\0\0",
        ),
        (
            Request::Read { group: GROUP, consistency: Consistency::Lease, query: Bytes::new() },
            b"\x12\0\0\0\x07\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0\0\x02",
        ),
        (
            Request::Bootstrap { group: GROUP, is_dry_run: true },
            b"\x12\0\0\0\x07\0\0\0\0\0\0\0\x08\x01\0\0\0\0\0\0\0\x01",
        ),
        (Request::Status { group: GROUP }, b"\x11\0\0\0\x07\0\0\0\0\0\0\0\x03\x01\0\0\0\0\0\0\0"),
        (Request::Snapshot { group: GROUP }, b"\x11\0\0\0\x07\0\0\0\0\0\0\0\x06\x01\0\0\0\0\0\0\0"),
        (
            Request::Transfer { group: GROUP, to: None },
            b"\x19\0\0\0\x07\0\0\0\0\0\0\0\x04\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
        ),
        (
            Request::Transfer { group: GROUP, to: Some(NodeId(3)) },
            b"\x19\0\0\0\x07\0\0\0\0\0\0\0\x04\x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0",
        ),
    ];
    for (request, golden) in requests {
        let mut out = BytesMut::new();
        request.encode_to(7, &mut out).unwrap();
        assert_eq!(&out[..], golden, "{request:?}");
        let [frame] = &frames(golden)[..] else { panic!("one frame expected") };
        assert_eq!((frame.id, frame.clone().into_request()), (7, Ok(request)));
        assert!(frame.clone().into_response().is_err());
    }
}

#[test]
fn responses_are_fixed() {
    let responses: [(Response, &[u8]); 11] = [
        (Response::Done(Bytes::from_static(b"ok")), b"\x0b\0\0\0\x09\0\0\0\0\0\0\0\x80ok"),
        (Response::NotLeader { hint: None }, b"\x0a\0\0\0\x09\0\0\0\0\0\0\0\x81\0"),
        (
            Response::NotLeader { hint: Some((NodeId(2), "h:1".into())) },
            b"\x0f\0\0\0\x09\0\0\0\0\0\0\0\x81\x01\x02\x03h:1",
        ),
        (Response::Busy { retry_after: Duration::from_millis(300) }, b"\x0d\0\0\0\x09\0\0\0\0\0\0\0\x82\x2c\x01\0\0"),
        (
            Response::Busy { retry_after: Duration::from_millis(u32::MAX.into()) },
            b"\x0d\0\0\0\x09\0\0\0\0\0\0\0\x82\xff\xff\xff\xff",
        ),
        (Response::TooLarge { size: 3, limit: 2 }, b"\x0b\0\0\0\x09\0\0\0\0\0\0\0\x83\x03\x02"),
        (Response::Unknown, b"\x09\0\0\0\x09\0\0\0\0\0\0\0\x84"),
        (Response::BadRequest("no".into()), b"\x0b\0\0\0\x09\0\0\0\0\0\0\0\x85no"),
        (Response::Refused { later: true, why: "no".into() }, b"\x0d\0\0\0\x09\0\0\0\0\0\0\0\x87\x01\x02no"),
        (Response::ShuttingDown, b"\x09\0\0\0\x09\0\0\0\0\0\0\0\x86"),
        (Response::NoGroup, b"\x09\0\0\0\x09\0\0\0\0\0\0\0\x88"),
    ];
    for (response, golden) in responses {
        let mut out = BytesMut::new();
        response.encode_to(9, &mut out);
        assert_eq!(&out[..], golden, "{response:?}");
        let [frame] = &frames(golden)[..] else { panic!("one frame expected") };
        assert_eq!((frame.id, frame.clone().into_response()), (9, Ok(response)));
        assert!(frame.clone().into_request().is_err());
    }
}

/// If this fails, a client that reads it and a node that writes it must not talk to each other: raise the number in `raft_net::ALPN_CLIENT`.
#[test]
fn the_status_is_fixed() {
    let lag = Lag { entries: 1, bytes: 2, is_guess: true, needs_snapshot: false, silent_ms: 3 };
    let member = Member { role: "r".into(), address: "a".into(), name: String::new(), identity: 4 };
    let transfer = SnapshotTransfer { peer: NodeId(2), outgoing: true, bytes: 5, total: 6 };
    let status = NodeStatus {
        cluster: "c".into(),
        version: "v".into(),
        leader: Some(NodeId(2)),
        lags: [(NodeId(3), lag)].into(),
        members: [(NodeId(2), member)].into(),
        not_ready: "n".into(),
        snapshots: vec![transfer],
        metrics: [("m".to_owned(), 300)].into(),
        ..NodeStatus::default()
    };
    let bytes = postcard::to_vec(&status).unwrap();
    assert_eq!(bytes, b"\0\x01c\x01v\0\0\x01\x02\0\0\0\0\x01\x02\x01r\x01a\0\x04\0\0\0\x01\x03\x01\x02\x01\0\x03\0\x01n\x01\x02\x01\x05\x06\0\0\x01\x01m\xac\x02");
}

#[test]
fn many_frames_come_out_of_one_read() {
    let mut out = BytesMut::new();
    for id in 0..100 {
        Request::Status { group: GroupId(id) }.encode_to(id, &mut out).unwrap();
    }
    let mut reader = FrameReader::new(64);
    reader.push(&out);
    for id in 0..100 {
        let frame = reader.next_frame().unwrap().unwrap();
        assert_eq!((frame.id, frame.into_request().unwrap()), (id, Request::Status { group: GroupId(id) }));
    }
    assert_eq!(reader.next_frame(), Ok(None));
}

#[test]
fn bad_lengths_are_refused_before_anything_is_allocated() {
    let mut reader = FrameReader::new(1000);
    reader.push(&1001u32.to_le_bytes());
    assert_eq!(reader.next_frame(), Err(FrameError::TooLong { length: 1001, limit: 1000 }));
    let mut reader = FrameReader::new(1000);
    reader.push(&1000u32.to_le_bytes());
    assert_eq!(reader.next_frame(), Ok(None));
    assert!(reader.buf.capacity() < 1000, "claimed, not received");
    let mut reader = FrameReader::new(1000);
    reader.push(&8u32.to_le_bytes());
    assert_eq!(reader.next_frame(), Err(FrameError::TooShort(0)));
}

#[test]
fn bad_bodies_are_refused() {
    let frame = |kind, body: &'static [u8]| Frame { id: 1, kind, body: Bytes::from_static(body) };
    assert_eq!(frame(WRITE, b"short").into_request(), Err(FrameError::TooShort(WRITE)));
    assert_eq!(frame(READ, b"\x01\0\0\0\0\0\0\0").into_request(), Err(FrameError::TooShort(READ)));
    assert_eq!(frame(READ, b"\x01\0\0\0\0\0\0\0\x03").into_request(), Err(FrameError::Body(READ)));
    assert_eq!(frame(STATUS, b"\x01\0\0\0\0\0\0\0x").into_request(), Err(FrameError::Body(STATUS)));
    assert_eq!(frame(TRANSFER, b"\x01\0\0\0\0\0\0\0").into_request(), Err(FrameError::TooShort(TRANSFER)));
    assert_eq!(frame(MEMBER, b"\x01\0\0\0\0\0\0\0\x01").into_request(), Err(FrameError::Body(MEMBER)));
    assert_eq!(frame(BACKUP, &[2; 23]).into_request(), Err(FrameError::TooShort(BACKUP)));
    assert_eq!(frame(BACKUP, &[2; 25]).into_request(), Err(FrameError::Body(BACKUP)));
    assert_eq!(frame(BOOTSTRAP, &[2; 9]).into_request(), Err(FrameError::Body(BOOTSTRAP)));
    assert_eq!(frame(9, b"\x01\0\0\0\0\0\0\0").into_request(), Err(FrameError::Kind(9)));
    assert_eq!(frame(NOT_LEADER, b"\x02").into_response(), Err(FrameError::Body(NOT_LEADER)));
    for body in [b"".as_slice(), b"\x01\0\0", b"\x01\0\0\0\0"] {
        assert_eq!(frame(BUSY, body).into_response(), Err(FrameError::Body(BUSY)));
    }
    assert_eq!(frame(UNKNOWN, b"x").into_response(), Err(FrameError::Body(UNKNOWN)));
    assert_eq!(frame(200, b"").into_response(), Err(FrameError::Kind(200)));
}

#[test]
fn a_hint_is_rounded_up_and_never_wraps() {
    for (hint, read) in [(0, 0), (1, 1), (1_000_000, 1), (1_000_001, 2), (u64::MAX, u64::from(u32::MAX))] {
        let mut out = BytesMut::new();
        let error = RequestError::Busy { retry_after: Duration::from_nanos(hint) };
        Response::from_error(&error, |_| None).encode_to(9, &mut out);
        let retry_after = Duration::from_millis(read);
        assert_eq!(frames(&out)[0].clone().into_response(), Ok(Response::Busy { retry_after }), "{hint} ns");
    }
}

/// A client that adds a node tries again if `later` is set, and reports the refusal to the operator otherwise.
#[test]
fn a_change_that_only_has_to_wait_is_refused_as_such() {
    let refused = |error| match Response::from_error(&RequestError::Change(error), |_| None) {
        Response::Refused { later, why } => (later, why.contains("retry later")),
        other => panic!("not refused: {other:?}"),
    };
    assert_eq!(refused(ChangeError::Transferring { to: NodeId(2) }), (true, true));
    assert_eq!(refused(ChangeError::TooEarly), (true, true));
    assert_eq!(refused(ChangeError::QuorumAtRisk { heard: 1, voters: 3 }), (true, false));
    assert_eq!(refused(ChangeError::Unknown(NodeId(2))), (false, false));
    assert_eq!(refused(ChangeError::NotIntroduced(NodeId(2))), (false, false));
    assert_eq!(refused(ChangeError::NoWayBack { known: 1, voters: 2 }), (true, false));
    assert_eq!(refused(ChangeError::NothingChanges), (false, false));
}

/// Any bytes at all: an error or a wait for more, never a panic.
#[test]
fn garbage_does_no_harm() {
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    for _ in 0..20_000 {
        let mut bytes = Vec::new();
        for _ in 0..seed % 40 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            bytes.push((seed >> 33) as u8);
        }
        seed = seed.wrapping_add(1);
        // Half of them with a plausible length, so that the bodies are reached.
        if seed & 1 == 0 && bytes.len() >= FRAME_HEADER {
            let length = bytes.len() as u32 - 4;
            bytes[..4].copy_from_slice(&length.to_le_bytes());
        }
        let mut reader = FrameReader::new(4096);
        reader.push(&bytes);
        while let Ok(Some(frame)) = reader.next_frame() {
            let _ = frame.clone().into_request();
            let _ = frame.into_response();
        }
    }
}

#[test]
fn a_frame_over_the_limit_can_be_left_out() {
    let mut out = BytesMut::new();
    for (id, size) in [(1, 10), (2, 500), (3, 10)] {
        let request = Request::Write { group: GroupId(1), command: vec![0; size].into() };
        request.encode_to(id, &mut out).expect("not too long for any frame");
    }
    for piece in [1, 7, 100, out.len()] {
        let (mut reader, mut seen) = (FrameReader::new(100), Vec::new());
        for bytes in out.chunks(piece) {
            reader.push(bytes);
            loop {
                match reader.next_frame() {
                    Ok(Some(frame)) => seen.push((frame.id, true)),
                    Err(FrameError::TooLong { .. }) => match reader.skip_frame() {
                        Some(id) => seen.push((id, false)),
                        None => break,
                    },
                    other => {
                        assert_eq!(other, Ok(None));
                        break;
                    }
                }
            }
        }
        assert_eq!((seen, reader.has_part()), (vec![(1, true), (2, false), (3, true)], false), "{piece} at a time");
    }
}

/// A connection may last for months, and there may be a thousand.
#[test]
fn the_memory_of_a_large_frame_is_not_kept_for_the_next() {
    let mut reader = FrameReader::new(1 << 20);
    let mut bytes = BytesMut::new();
    encode_done(1, &vec![7; 1 << 19], &mut bytes);
    reader.push(&bytes);
    let large = reader.next_frame().expect("it is one").expect("it is whole");
    drop(large);
    assert_eq!(reader.next_frame(), Ok(None));
    reader.push(&[0]);
    assert!(reader.buf.capacity() < LARGE, "{}", reader.buf.capacity());
}

/// Each time the memory grows, what has arrived is copied.
#[test]
fn the_memory_for_a_large_frame_grows_in_few_steps_but_never_far_ahead() {
    let mut bytes = BytesMut::new();
    encode_done(1, &vec![7; 1 << 19], &mut bytes);
    let mut reader = FrameReader::new(1 << 20);
    let (mut received, mut steps) = (0, 0);
    for packet in bytes.chunks(1200) {
        let before = reader.buf.capacity();
        reader.push(packet);
        received += packet.len();
        let frame = reader.next_frame().expect("it is one");
        assert_eq!(frame.is_some(), received == bytes.len());
        steps += u32::from(reader.buf.capacity() > before);
        assert!(reader.buf.capacity() <= received * GROWTH, "{} for {received}", reader.buf.capacity());
    }
    assert!(steps <= 4, "{steps} steps");
}
