//! Fuzzes the parsers of surveys and plans. The checksum is added after the mutation, because it would reject every input.

use latitude_kit::fuzz::fuzz;
use xxhash_rust::xxh3::xxh3_64;

use crate::tests::{losing, survey};
use crate::{DecodeError, Plan, Survey, plan};

fn sealed(bytes: &[u8]) -> Vec<u8> {
    [bytes, &xxh3_64(bytes).to_le_bytes()].concat()
}

#[test]
fn surveys() {
    let encoded = survey(1, []).encode();
    fuzz([&encoded[..encoded.len() - 8]], |bytes| {
        let Ok(survey) = Survey::decode(&sealed(bytes)) else { return false };
        assert_eq!(Survey::decode(&survey.encode()), Ok(survey));
        true
    });
}

#[test]
fn plans() {
    let encoded = plan(vec![survey(1, [])], &losing(&[2, 3])).unwrap().encode();
    assert_eq!(Plan::decode(&encoded[..encoded.len() - 1]), Err(DecodeError::Damaged));
    fuzz([&encoded[..encoded.len() - 8]], |bytes| {
        let Ok(plan) = Plan::decode(&sealed(bytes)) else { return false };
        assert_eq!(Plan::decode(&plan.encode()), Ok(plan));
        true
    });
}
