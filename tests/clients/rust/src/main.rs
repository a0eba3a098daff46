//! A chat client as in the guide of rust_socketio: `rust-client URL USER ROOM`.
//!
//! It prints a line of JSON for every event, `[event, …arguments]`, and for the answers to its requests. It joins the
//! room, and sends each line of its standard input as a message. It ends with its standard input.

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
