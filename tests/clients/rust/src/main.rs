//! A chat client that follows the rust_socketio guide: `rust-client URL USER ROOM`.
//!
//! It joins the room, sends each line of stdin as a message, and exits at EOF. It prints every event and ack as a line
//! of JSON, `[event, …arguments]`.

use std::{io, time::Duration};

use rust_socketio::{ClientBuilder, Event, Payload, RawClient};
use serde_json::{Value, json};

fn print_event(event: &str, payload: Payload) {
    let Payload::Text(mut arguments) = payload else { return println!("{}", json!([event, "binary"])) };
    arguments.insert(0, json!(event));
    println!("{}", Value::Array(arguments));
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, url, user, room] = args.as_slice() else { return Err("rust-client URL USER ROOM".into()) };
    let client = ClientBuilder::new(url.as_str())
        .auth(json!({ "user": user }))
        .reconnect(true)
        .reconnect_on_disconnect(true)
        .reconnect_delay(50, 500)
        .on_any(|event: Event, payload: Payload, _: RawClient| print_event(&String::from(event), payload))
        .connect()?;
    let print_ack = |event: &'static str| move |payload: Payload, _: RawClient| print_event(event, payload);
    client.emit_with_ack("join", json!(room), Duration::from_secs(5), print_ack("join answered"))?;
    for line in io::stdin().lines() {
        let message = json!({ "room": room, "text": line? });
        client.emit_with_ack("message", message, Duration::from_secs(5), print_ack("message answered"))?;
    }
    Ok(client.disconnect()?)
}
