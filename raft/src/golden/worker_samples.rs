//! Golden samples of the commands and values for workers.

use super::{
    check_golden_body, check_golden_variants,
    storage_samples::{sample_namespace as ns, sample_session_epoch},
};
use crate::{
    command::{Broadcast, Command, SocketChange, WorkerCommand, WorkerOperation, WorkerSession},
    state::session::worker_commands::WorkerRecord,
};

fn sample_operations() -> Vec<WorkerOperation> {
    let sid = sample_session_epoch().sid;
    let broadcast =
        Broadcast { rooms: vec!["a".into()], except: Vec::new(), json: r#"["hi"]"#.into(), attachments: Vec::new() };
    vec![
        WorkerOperation::Open(WorkerSession { sid: sid.clone(), ns: ns(), pid: [3; 32], node: 7, incarnation: 2 }),
        WorkerOperation::ChangeSocket { sid, change: SocketChange::Overflow },
        WorkerOperation::Broadcast { ns: ns(), broadcast, keep_ms: 1000 },
        WorkerOperation::Noop,
        WorkerOperation::FencedChange { epoch: sample_session_epoch(), change: SocketChange::Overflow },
    ]
}

pub fn sample_worker_command() -> Command {
    let operation = sample_operations().remove(0);
    Command::Worker(Box::new(WorkerCommand { worker: 9, sequence: 5, confirmed: 3, operation }))
}

#[test]
fn worker_values_match_golden_files() {
    check_golden_variants("worker_operation", sample_operations());
    check_golden_body("state_worker", vec![WorkerRecord { worker: 9, sequence: 5, at: 812 }]);
}
