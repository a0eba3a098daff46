//! Measures the CPU cost of encoding, decoding and applying a command on one thread, without a cluster.

use std::time::Instant;

use moim_raft::{
    codec::{self, EnvelopeKind},
    command::{Batch, Command, NodeInfo},
    state::State,
};

use crate::load_generator;

/// Roughly the batch size that 256 proposers produce.
const COMMANDS_PER_BATCH: u64 = 128;
const USER_COUNT: u64 = 8192;

/// Microseconds per command.
pub struct CommandCpuCost {
    pub encode: f64,
    pub decode: f64,
    pub apply: f64,
}

pub fn measure_join_cpu_cost(batches: u64) -> CommandCpuCost {
    let mut state = State::default();
    let mut sequence = 1;
    let mut next_batch = |commands| {
        let batch = Batch { node: 1, incarnation: 1, sequence, stamp: sequence, commands };
        sequence += 1;
        batch
    };
    state.apply(&next_batch(vec![Command::Started(NodeInfo::default())]));
    state.apply(&next_batch(vec![Command::SetLimits(Default::default())]));
    state.apply(&next_batch((0..USER_COUNT).map(load_generator::open_session_command).collect()));

    let nth_join = |n: u64| {
        let user = n % USER_COUNT;
        let round = n / USER_COUNT;
        load_generator::join_room_command(user, round)
    };
    let mut cost = CommandCpuCost { encode: 0.0, decode: 0.0, apply: 0.0 };
    for nth in 0..batches {
        let batch = next_batch((nth * COMMANDS_PER_BATCH..(nth + 1) * COMMANDS_PER_BATCH).map(nth_join).collect());
        let encoded = add_elapsed_us(&mut cost.encode, || {
            codec::encode_with_envelope(EnvelopeKind::Batch, &batch).expect("it is plain data")
        });
        let decoded: Batch = add_elapsed_us(&mut cost.decode, || {
            codec::decode(EnvelopeKind::Batch, &encoded).expect("it was just encoded")
        });
        add_elapsed_us(&mut cost.apply, || state.apply(&decoded));
    }
    let commands = (batches * COMMANDS_PER_BATCH) as f64;
    CommandCpuCost { encode: cost.encode / commands, decode: cost.decode / commands, apply: cost.apply / commands }
}

fn add_elapsed_us<T>(sum: &mut f64, work: impl FnOnce() -> T) -> T {
    let begun = Instant::now();
    let result = work();
    *sum += begun.elapsed().as_secs_f64() * 1e6;
    result
}
