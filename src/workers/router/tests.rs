//! Runs the golden scripts in `tests/scripts/router`. Each command prints what the workers and clients receive.
//!
//! | command | effect |
//! | --- | --- |
//! | `link WORKER [FIELD=JSON…]`, `unlink WORKER` | a worker connects with this `hello`; its connection ends |
//! | `worker WORKER TYPE [PAYLOAD] [FIELD=JSON…]` | a worker sends a message |
//! | `propose WORKER TYPE [PAYLOAD] [FIELD=JSON…]` | a worker proposes an operation; `open` uses the last `connect` |
//! | `commit` | applies and plays the proposed commands |
//! | `connect CLIENT` | a new connection sends its CONNECT. Its sid is made from its name |
//! | `resume CLIENT SESSION` | a new connection proposes to resume the session of the client `SESSION` |
//! | `decision CLIENT` | the CONNECT goes to the worker |
//! | `renew CLIENT` | the client continues as a new socket, because its replay is refused |
//! | `event CLIENT PAYLOAD [ID]`, `ack CLIENT PAYLOAD ID` | a client sends a packet |
//! | `leave CLIENT`, `lose CLIENT` | a client sends DISCONNECT; its transport fails |
//! | `drain CLIENT` | the node waits for the client's events |
//! | `pause` | pauses the links |
//! | `upgrade [CLIENT…]` | prints the tables, and passes them and these clients to a new router |
//! | `snapshot` | a snapshot replaces the state |
//! | `expire`, `backlog BYTES` | `workers.timeout` passes; sets `workers.backlog` |
//! | `timeout` | the current fences and queries time out |
//! | `status` | prints the non-zero counts |

mod script_node;

use std::{error::Error, iter, mem};

use futures_util::FutureExt;
use goldenscript::{Command as ScriptCommand, Context};
use moim_raft::command::{Command, Namespace, Reply};
use serde_json::{Map, Value, json};

use self::script_node::ScriptNode;
use super::*;
use crate::{
    client::{Transport, Transports},
    script_arguments::positional_arguments,
    session::pid_hashes,
    workers::{
        frame::{Payload, read_frame},
        message::EndReason,
        socket_table::ConnectDecision,
    },
};

type ScriptResult<T = ()> = Result<T, Box<dyn Error>>;

struct RouterRunner {
    node: Arc<ScriptNode>,
    router: Router,
    transports: Transports,
    clients: BTreeMap<String, ScriptClient>,
    last_sequences: BTreeMap<WorkerId, u64>,
    last_offered_session: String,
    output: Vec<String>,
}

struct ScriptClient {
    transport: Transport,
    socket: SocketId,
    decision: Option<oneshot::Receiver<ConnectDecision>>,
    /// Set once the worker has accepted the client.
    seat: Option<Arc<Seat>>,
    drained: Option<oneshot::Receiver<()>>,
}

fn new_router(node: &Arc<ScriptNode>) -> Router {
    let namespaces = WorkerNamespaces { entries: vec!["/".to_owned()], hub: Default::default() };
    let mut router = Router::new(node.clone(), &FullConfig::default(), namespaces, Arc::default());
    router.tables.last_ack = 0; // Otherwise, ack ids start at random.
    set_fence_timeouts(&mut router, Duration::MAX);
    router
}

fn set_fence_timeouts(router: &mut Router, timeout: Duration) {
    router.fences.timeout = timeout;
    router.fences.query_timeout = timeout;
}

fn sid_of(client: &str) -> Sid {
    Sid::parse(&format!("{client:_<16}")).expect("a short name")
}

/// Returns a command's named arguments as an object. A value that is not JSON becomes a string.
fn fields_of(command: &ScriptCommand) -> Value {
    let mut args = command.consume_args();
    let named = iter::from_fn(|| args.next_key());
    named.map(|(key, value)| (key, serde_json::from_str(value).unwrap_or_else(|_| json!(value)))).collect()
}

/// Writes the fields that are set as ` name=value`.
fn format_fields(mut object: Value) -> String {
    object.sort_all_objects();
    let unset = [json!(null), json!(false), json!(0), json!([]), json!({}), json!("")];
    let fields = object.as_object().into_iter().flatten().filter(|(_, value)| !unset.contains(value));
    fields.map(|(name, value)| format!(" {name}={value}")).collect()
}

fn variant_name(command: &Command) -> String {
    let debug = match command {
        Command::Worker(command) => format!("{:?}", command.operation),
        command => format!("{command:?}"),
    };
    debug.chars().take_while(char::is_ascii_alphabetic).collect()
}

impl RouterRunner {
    fn new() -> Self {
        let node = Arc::new(ScriptNode::start());
        Self {
            router: new_router(&node),
            node,
            transports: Transports::default(),
            clients: BTreeMap::new(),
            last_sequences: BTreeMap::new(),
            last_offered_session: String::new(),
            output: Vec::new(),
        }
    }

    fn run_worker_command(&mut self, name: &str, worker: WorkerId, args: &[&str], mut fields: Value) -> ScriptResult {
        let payload = Payload::from(args.get(1).copied().unwrap_or_default().to_owned());
        fields["type"] = json!(args.first());
        match name {
            "link" => {
                fields["worker"] = json!(worker);
                let applied_sequence = 0;
                match self.router.open_link(serde_json::from_value(fields)?, applied_sequence) {
                    Ok(_) => {}
                    Err(LinkRefusal::Pausing) => self.output.push(format!("worker {worker} has to retry")),
                    Err(LinkRefusal::OtherProgram(_)) => {
                        self.output.push(format!("worker {worker} runs another program"))
                    }
                }
            }
            "unlink" => self.router.close_link(worker, "it was killed"),
            "propose" => {
                let sequence = self.last_sequences.entry(worker).or_default();
                *sequence += 1;
                let message = json!({ "type": "propose", "sequence": sequence, "confirmed": 0, "operation": fields });
                let payload = if args == ["open"] { self.last_offered_session.clone().into() } else { payload };
                self.router.receive(worker, serde_json::from_value(message)?, payload);
            }
            "worker" => self.router.receive(worker, serde_json::from_value(fields)?, payload),
            _ => return Err("unknown command".into()),
        }
        Ok(())
    }

    fn run_client_command(&mut self, command: &str, name: &str, args: &[&str]) -> ScriptResult {
        let client = self.clients.get_mut(name).ok_or("no such client")?;
        let router = &mut self.router;
        let payload = Payload::from(args.first().copied().unwrap_or_default().to_owned());
        let id = args.get(1).map(|id| id.parse()).transpose()?;
        match command {
            "decision" => {
                client.decision = router.request_decision(client.socket, String::new(), pid_hashes::of_worker(name))
            }
            "renew" => {
                let is_recoverable = false;
                router.release_session(client.socket, is_recoverable);
                router.continue_as_new_socket(client.socket, sid_of(name));
            }
            "event" => router.receive_event(client.socket, id, &payload),
            "ack" => router.receive_ack(client.socket, id.ok_or("no id")?, &payload),
            "leave" => router.end_closed_socket(client.socket, EndReason::ClientDisconnect),
            "lose" => router.end_closed_socket(client.socket, EndReason::PingTimeout),
            "drain" => client.drained = router.request_drain(router.client_of(&client.transport).ok_or("it has left")?),
            _ => return Err("unknown command".into()),
        }
        Ok(())
    }

    fn connect(&mut self, name: &str) -> SocketId {
        let transport = self.transports.open_for_test();
        let ns = Namespace::new("/").expect("a name");
        let socket = self.router.add_socket(&ns, sid_of(name), &transport, None, |_| String::new());
        self.clients
            .insert(name.to_owned(), ScriptClient { transport, socket, decision: None, seat: None, drained: None });
        socket
    }

    fn resume(&mut self, name: &str, earlier_client: &str) -> ScriptResult {
        let session = self.node.state.lock().session(&sid_of(earlier_client)).ok_or("no such session")?;
        let socket = self.connect(name);
        self.router.await_session(socket, session.sid.clone());
        self.node.propose(Command::Resume {
            read: session.epoch(),
            ns: session.ns,
            user: session.user,
            pid: session.pid,
        });
        Ok(())
    }

    fn commit(&mut self) {
        let commands = mem::take(&mut *self.node.proposed.lock());
        for command in commands {
            let name = variant_name(&command);
            let applied = self.node.apply(command);
            let refusal =
                if let Reply::Refused(why) = &applied.reply { format!(", refused: {why:?}") } else { String::new() };
            self.output.push(format!("log {}: {name}{refusal}", applied.position));
            for effect in &applied.effects {
                self.router.play(applied.position, effect);
            }
        }
    }

    fn upgrade(&mut self, kept: &[&str]) -> ScriptResult {
        for seat in self.node.clients().all().iter().flat_map(|client| &client.seats) {
            self.router.export_socket(seat).ok_or("a listed seat has no socket")?;
            self.node.clients().remove(seat);
        }
        let tables = self.router.export_tables()?;
        for (name, mut table) in serde_json::from_str::<BTreeMap<String, Value>>(tables.get())? {
            table.sort_all_objects();
            self.output.push(format!("{name}: {table}"));
        }

        self.router = new_router(&self.node);
        self.router.import_tables(tables.get())?;
        self.clients.retain(|name, _| kept.contains(&name.as_str()));
        for client in self.clients.values_mut() {
            client.seat = self.router.bind_inherited_socket(client.socket, &client.transport);
        }
        self.router.end_unkept_sockets();
        Ok(())
    }

    fn print_status(&mut self) {
        let status = self.router.status();
        let mut counts = json!(status.totals);
        counts["waiting"] = json!(status.waiting_clients);
        counts["seats"] = json!(self.node.clients().seat_count());
        counts["proposals"] = json!(self.node.proposed.lock().len());
        self.output.push(format!("status:{}", format_fields(counts)));
        self.output.extend(status.stops.iter().map(|stop| format!("stop:{}", format_fields(json!(stop)))));
    }

    /// Prints the messages for a worker, except for its heartbeats, and remembers the session that a `connect` offers.
    fn print_frames(&mut self, worker: WorkerId) -> ScriptResult {
        let output = self.router.take_output(worker);
        let mut frames = &output[..];
        while !frames.is_empty() {
            let (mut fields, payload) = read_frame::<Map<_, _>>(&mut frames).now_or_never().ok_or("half a frame")??;
            let Some(Value::String(kind)) = fields.remove("type") else { return Err("no type".into()) };
            if let Some(Value::String(session)) = fields.remove("session") {
                self.last_offered_session = session;
            }
            if kind == "welcome" {
                fields.retain(|name, _| name == "resumed");
            }
            if kind != "status" {
                self.output.push(format!("worker {worker} ◀ {kind}{} {}", format_fields(fields.into()), payload.json));
            }
        }
        Ok(())
    }
}

impl ScriptClient {
    fn take_output_lines(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        match take_if_ready(&mut self.decision) {
            Some(Ok(ConnectDecision::Accept(seat))) => {
                lines.push(format!("◀ CONNECT {}", seat.holder.sid));
                self.seat = Some(seat);
            }
            Some(Ok(ConnectDecision::Refuse(error))) => lines.push(format!("◀ CONNECT_ERROR {error}")),
            Some(Ok(ConnectDecision::RefuseTransport) | Err(_)) => lines.push("has to retry".to_owned()),
            None => {}
        }
        lines.extend(self.seat.iter().flat_map(|seat| seat.take_waiting_packets()).map(|packet| format!("◀ {packet}")));
        if take_if_ready(&mut self.drained).is_some() {
            lines.push("is drained".to_owned());
        }
        if self.transport.is_closed() {
            lines.push(if self.transport.app_work().is_closing() { "is closed" } else { "is cut" }.to_owned());
        }
        lines
    }
}

fn take_if_ready<F: Future + Unpin>(future: &mut Option<F>) -> Option<F::Output> {
    let output = future.as_mut()?.now_or_never()?;
    *future = None;
    Some(output)
}

impl goldenscript::Runner for RouterRunner {
    type Command = ScriptCommand;

    fn run(&mut self, command: &ScriptCommand, _: &Context) -> ScriptResult<String> {
        let args = positional_arguments(command);
        match (command.name.as_str(), &args[..]) {
            (name @ ("link" | "unlink" | "worker" | "propose"), [worker, args @ ..]) => {
                self.run_worker_command(name, worker.parse()?, args, fields_of(command))?
            }
            ("connect", [client]) => _ = self.connect(client),
            ("resume", [client, earlier]) => self.resume(client, earlier)?,
            ("commit", []) => self.commit(),
            ("pause", []) => self.router.pause_links(),
            ("upgrade", kept) => self.upgrade(kept)?,
            ("snapshot", []) => self.router.skip_to_snapshot(),
            ("expire", []) => {
                self.router.settings.timeout = Duration::ZERO;
                self.router.expire_waiting_clients();
            }
            ("backlog", [bytes]) => self.router.settings.backlog = bytes.parse()?,
            ("timeout", []) => {
                set_fence_timeouts(&mut self.router, Duration::ZERO);
                self.router.release_fences();
                set_fence_timeouts(&mut self.router, Duration::MAX);
            }
            ("status", []) => self.print_status(),
            (name, [client, args @ ..]) => self.run_client_command(name, client, args)?,
            _ => return Err("unknown command".into()),
        }

        self.router.probe_for_fences();
        for worker in Vec::from_iter(self.router.tables.links.keys().copied()) {
            self.print_frames(worker)?;
        }
        for (name, client) in &mut self.clients {
            self.output.extend(client.take_output_lines().iter().map(|line| format!("{name} {line}")));
        }
        self.clients.retain(|_, client| !client.transport.is_closed());
        Ok(self.output.drain(..).map(|line| format!("{}\n", line.trim_end())).collect())
    }
}

#[test]
fn golden_scripts() {
    crate::script_directory::run_golden_scripts("router", RouterRunner::new);
}
