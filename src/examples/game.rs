//! A quiz on three nodes: the first player to solve a sum scores a point.
//!
//! The game's state is a field of the newest message in its room, so it is the same on all nodes, survives the loss of
//! any of them, and needs no database. The room keeps that message as long as it has a member.
//!
//! Start a node with `MOIM_AUTH=open cargo run --example game`, then connect a stock client. The `retries` option
//! resends an answer that was lost with a node:
//!
//! ```js
//! const ada = io("http://127.0.0.1:3000/quiz", { auth: { user: "ada" }, retries: 20, ackTimeout: 1000 });
//! const play = ({ game: { round, sum: [a, b], winner } }) => {
//!   if (!winner) ada.emit("answer", { round, answer: a + b }, (error, won) => console.log(round, won));
//! };
//! ada.on("message", play);
//! // Play the current round.
//! ada.emit("history", { room: "quiz" }, (error, { messages }) => messages.slice(-1).forEach(play));
//! ```

use std::{collections::BTreeMap, time::Duration};

use moim::{AckSender, Builder, CallError, Data, FullConfig, Handlers, Namespace, SocketRef};
use serde::{Deserialize, Serialize};
use serde_json::json;

const ROOM: &str = "quiz";

/// The whole state of the game.
#[derive(Default, Deserialize, Serialize)]
struct Game {
    round: u32,
    sum: (u32, u32),
    /// `None` until the round is won.
    winner: Option<String>,
    points: BTreeMap<String, u32>,
}

#[derive(Deserialize)]
struct Answer {
    round: u32,
    answer: u32,
}

#[tokio::main]
async fn main() -> Result<(), moim::Error> {
    let handlers = Handlers::default().on("/quiz", on_connect).event("/quiz", "answer", on_answer);
    tokio::spawn(run_referee(handlers.cluster().namespace("/quiz")));
    let server = Builder::from(FullConfig::from_env()?).handlers(handlers).build()?;
    println!("The quiz is at http://{}/quiz", server.addresses().client);
    server.run().await
}

/// Adds each player to the room. Members receive every message, including any that they missed while disconnected.
async fn on_connect(socket: SocketRef, quiz: Namespace) {
    if let Err(why) = quiz.join(socket.user(), ROOM).await {
        eprintln!("{} cannot play: {why}", socket.user());
    }
}

async fn on_answer(socket: SocketRef, quiz: Namespace, Data(answer): Data<Answer>, ack: AckSender) {
    // If the cluster is unavailable, the client gets no ack, and sends the event again.
    if let Ok(has_won) = claim_win(socket.user(), &quiz, answer).await {
        // An error means that the client is gone.
        ack.send(&has_won).ok();
    }
}

/// Publishes the winner of a round. Two players on different nodes may be right at the same time. Their messages have
/// the same `mid`, so the room accepts the first and refuses the second.
async fn claim_win(player: &str, quiz: &Namespace, Answer { round, answer }: Answer) -> Result<bool, CallError> {
    let Some(mut game) = load_game(quiz).filter(|game| game.round == round) else { return Ok(false) };
    if game.winner.is_some() || answer != game.sum.0 + game.sum.1 {
        // A winner whose ack was lost sends the answer again, and must get the same result.
        return Ok(game.winner.as_deref() == Some(player));
    }
    game.winner = Some(player.to_owned());
    *game.points.entry(player.to_owned()).or_default() += 1;
    publish_game(quiz, &format!("end of {round}"), &game).await
}

/// Starts the next round when one is over. This runs on every node, so any of them may fail. They all publish the round
/// with the same `mid`, so the room stores it once.
async fn run_referee(quiz: Namespace) {
    quiz.cluster().started().await;
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let game = load_game(&quiz).unwrap_or_default();
        let is_over = game.round == 0 || game.winner.is_some();
        if is_over && quiz.members(ROOM).iter().any(|player| player.online) {
            let round = game.round + 1;
            let next = Game { round, sum: (round * 7 % 10, round * 3 % 8), winner: None, points: game.points };
            // An error needs no handling, because the loop retries.
            publish_game(&quiz, &format!("round {round}"), &next).await.ok();
        }
    }
}

fn load_game(quiz: &Namespace) -> Option<Game> {
    let message = quiz.history(ROOM, None, 1).pop()?;
    serde_json::from_value(message["game"].clone()).ok()
}

/// Returns false if another message already has this `mid`. An error means that the cluster is unavailable.
async fn publish_game(quiz: &Namespace, mid: &str, game: &Game) -> Result<bool, CallError> {
    match quiz.publish(ROOM, &json!({ "text": "", "game": game, "mid": mid })).await {
        Err(why) if why.retry => Err(why),
        published => Ok(published.is_ok()),
    }
}
