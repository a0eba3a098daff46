//! Tests how a user's budget admits, delays and refuses commands and reads.

use std::pin::pin;

use futures_util::FutureExt;
use moim_raft::command::User;

use super::{Admission::*, *};

fn budget_of(bytes: usize) -> Arc<UserBudget> {
    UserBudgets::with_limits(bytes, 0, LimitHits::default()).of(&User::new("eve").unwrap())
}

#[test]
fn admission_depends_on_the_growth_only_at_the_limit() {
    // The overdraft is an eighth of this: 100.
    let limit = 800;
    let decide = |spent, reserved| {
        [Growth::Adds, Growth::Replaces, Growth::Bounded]
            .map(|growth| decide_admission(limit, spent, reserved, || growth))
    };
    assert_eq!(decide(700, 99), [Admit, Admit, Admit]);
    assert_eq!(decide(700, 100), [Wait, Admit, Admit]);
    assert_eq!(decide(800, 0), [Refuse, Admit, Admit]);
    assert_eq!(decide(800, 100), [Wait, Wait, Wait]);
    assert_eq!(decide(900, 0), [Refuse, Refuse, Admit]);
}

#[test]
fn freed_bytes_are_refunded_but_not_saved_up() {
    let budget = budget_of(36_000);
    let now = Instant::now() + Duration::from_secs(3600);
    let charge = |stored| {
        budget.charge_command(Cost { stored, read: 0 }, now);
        budget.stored.spent(budget.rates.stored, now)
    };
    assert_eq!([40_000, -10_000, -90_000, 5000].map(charge), [40_000, 30_000, 0, 5000]);
    let spent_later = budget.stored.spent(budget.rates.stored, now + Duration::from_secs(100));
    assert_eq!(spent_later, 4000, "36,000 bytes per hour refill 10 bytes per second");
}

#[tokio::test]
async fn a_command_waits_while_too_much_is_in_flight() {
    let budget = budget_of(1 << 30);
    let first = budget.reserve(RESERVED_BYTES_MAX as usize, 0, || Growth::Adds).await.unwrap();
    let mut second = pin!(budget.reserve(1, 0, || Growth::Adds));
    assert!(second.as_mut().now_or_never().is_none());
    drop(first);
    assert!(second.await.is_ok());
}

#[tokio::test]
async fn writes_to_the_log_delay_commands_until_the_rate_is_suspended() {
    let budgets = UserBudgets::with_limits(32 << 20, 0, LimitHits::default());
    let budget = budgets.of(&User::new("eve").unwrap());
    let within_burst = 31 << 20;
    let far_beyond_burst = 1 << 30;
    for size in [within_burst, far_beyond_burst] {
        let admitted = budget.reserve(size, 0, || Growth::Replaces).now_or_never();
        assert!(admitted.is_some(), "a command is delayed only by the ones before it");
    }
    let mut delayed = pin!(budget.reserve(1, 0, || Growth::Replaces));
    assert!(delayed.as_mut().now_or_never().is_none());
    assert!(budget.begin_query().now_or_never().is_some(), "reads have their own rate");
    budgets.set_log_rate_suspended(true);
    assert!(delayed.now_or_never().is_some());
}

#[test]
fn a_node_that_catches_up_delays_a_user_only_briefly() {
    let budget = budget_of(32 << 20);
    let now = Instant::now();
    (0..10_000).for_each(|_| budget.charge_command(Cost { stored: 0, read: 200_000 }, now));
    assert_eq!(budget.read.delay(budget.rates.read, now).as_secs(), COMMAND_DELAY_MAX.as_secs());
}

#[test]
fn fewer_commands_are_in_flight_after_expensive_ones() {
    let budget = budget_of(1 << 30);
    let in_flight_after = |read| {
        (0..200).for_each(|_| budget.charge_command(Cost { stored: 0, read }, Instant::now()));
        let reservations: Vec<_> =
            std::iter::from_fn(|| budget.reserve(100, 0, || Growth::Adds).now_or_never()).collect();
        reservations.len()
    };
    // Each cheap command reserves 100 + `RESERVED_ROW_BYTES`, so 641 of them reach `RESERVED_BYTES_MAX`.
    assert_eq!([1000, 300_000, 1000].map(in_flight_after), [641, 4, 641]);
}

#[test]
fn writers_share_the_window_and_a_quiet_user_never_waits() {
    let budgets = UserBudgets::with_limits(1 << 30, 0, LimitHits::default());
    let fill_share = |user: usize, recipients| {
        let budget = budgets.of(&User::new(user.to_string()).unwrap());
        std::iter::from_fn(|| budget.reserve(100, recipients, || Growth::Adds).now_or_never()).collect::<Vec<_>>()
    };
    assert_eq!([0, 1000].map(|recipients| fill_share(0, recipients).len()), [641, 133], "a large room costs more");

    let crowd: Vec<_> = (0..3000).map(|user| fill_share(user, 0)).collect();
    assert_eq!([0, 9, 99, 2999].map(|user| crowd[user].len()), [641, 193, 20, 1]);
    drop(crowd);
    assert_eq!(fill_share(0, 0).len(), 641);
}

#[tokio::test]
async fn reads_are_serial_and_yield_after_a_large_one() {
    let budget = budget_of(1 << 30);
    let first = budget.begin_query().await;
    assert!(budget.begin_query().now_or_never().is_none());
    budget.charge_read(YIELD_INTERVAL_BYTES, Instant::now());
    drop(first);
    assert!(budget.begin_query().now_or_never().is_none(), "it yields once");
    assert!(budget.begin_query().now_or_never().is_some());
}
