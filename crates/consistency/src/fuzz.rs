//! Fuzzes the decoding of session tokens and moments from clients.

use latitude_kit::fuzz::fuzz;
use latitude_types::{
    ClusterId, ClusterIdentity, CommitTimestamp, Epoch, Error, KeyspaceId, NodeId, RangeId, Reason,
    Timestamp,
};
use xxhash_rust::xxh3::xxh3_128;

use crate::{Moment, Token};

/// Appends a valid checksum to the body of a token, as any client could.
fn sealed(body: &[u8]) -> Vec<u8> {
    [body, &[0], &xxh3_128(body).to_le_bytes()].concat()
}

fn seeds() -> Vec<Vec<u8>> {
    let empty = Token::new(ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 });
    let mut full = empty.clone();
    for at in 1..=20 {
        let time = Timestamp::from_ms(90_000_000 + at * 100);
        let node = NodeId(at as u32 % 5 + 1);
        full.observe_entry(RangeId(at * 3), Epoch(1), CommitTimestamp { time, node });
        full.observe_own_write(node, time.next());
    }
    let body = |token: &Token| token.encode()[..token.encode().len() - 17].to_vec();
    vec![body(&empty), body(&full)]
}

#[test]
fn tokens() {
    fuzz(seeds(), |body| {
        let token = match Token::decode(&sealed(body)) {
            Ok(token) => token,
            Err(Error { reason, .. }) => {
                assert_eq!(reason, Reason::TokenInvalid);
                return false;
            }
        };
        // INV-2: a node that merges the token's clock is above every timestamp in the token.
        let parts = [token.session_ts().time, token.deps().log_highest().time];
        let origin_timestamps = [token.deps().seen.highest(), token.own().highest()];
        assert!(
            parts.iter().chain(&origin_timestamps).all(|part| *part <= token.clock()),
            "{token:?}"
        );
        assert_eq!(Token::decode(&token.encode()), Ok(token.clone()));
        let mut joined = token.clone();
        joined.join(&token).expect("both belong to one cluster");
        assert_eq!(joined, token);
        true
    });
}

#[test]
fn moments() {
    let seed = |body: Vec<u8>| {
        let session = Token::decode(&sealed(&body)).expect("the seed is a token");
        let mut moment = Moment::strict(&session, KeyspaceId(16), session.clock());
        (1..200).for_each(|range| moment.list(RangeId(range), Timestamp::from_ms(91_000_000)));
        moment.set_cut(moment.time(), [KeyspaceId(16)].into(), [NodeId(2)].into());
        moment.confirm(RangeId(3));
        moment.encode().expect("the ranges fit")
    };
    fuzz(seeds().into_iter().map(seed), |bytes| {
        let Ok(moment) = Moment::decode(bytes) else { return false };
        // A node that admits the session has a clock above the moment.
        assert!(moment.due_by() <= moment.time() && moment.time() <= moment.session().clock());
        assert_eq!(Moment::decode(&moment.encode().expect("the ranges fit")), Ok(moment));
        true
    });
}
