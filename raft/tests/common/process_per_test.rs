//! Runs each selected test of this binary in its own process, and reports the results in libtest's format.

use std::{
    env, io,
    num::NonZeroUsize,
    process::{Command, Stdio},
    sync::Mutex,
    thread,
};

/// Marks the child processes, which run libtest as usual.
const CHILD_VARIABLE: &str = "MOIM_TEST_OWN_PROCESS";
const LIBTEST_FAILURE_EXIT_CODE: i32 = 101;

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    Passed,
    Failed,
    Ignored,
}

/// Returns the exit code, or `None` if libtest should handle the arguments in this process.
pub fn run() -> io::Result<Option<i32>> {
    let args: Vec<_> = env::args().skip(1).collect();
    if env::var_os(CHILD_VARIABLE).is_some() || args.iter().any(|arg| arg == "--list") {
        return Ok(None);
    }
    let list = this_program()?.args(&args).arg("--list").output()?;
    let list = String::from_utf8_lossy(&list.stdout);
    let names: Vec<_> = list.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    if names.len() <= 1 {
        return Ok(None);
    }

    println!("\nrunning {} tests, each in its own process because the open file limit is low", names.len());
    let outcomes = run_in_parallel(names, &args)?;
    let count = |outcome| outcomes.iter().filter(|each| **each == outcome).count();
    let [passed, failed, ignored] = [Outcome::Passed, Outcome::Failed, Outcome::Ignored].map(count);
    let (result, exit_code) = if failed == 0 { ("ok", 0) } else { ("FAILED", LIBTEST_FAILURE_EXIT_CODE) };
    println!("\ntest result: {result}. {passed} passed; {failed} failed; {ignored} ignored\n");
    Ok(Some(exit_code))
}

fn run_in_parallel(names: Vec<&str>, args: &[String]) -> io::Result<Vec<Outcome>> {
    let queue = Mutex::new(names.into_iter());
    let next_name = || queue.lock().unwrap().next();
    let work = || std::iter::from_fn(next_name).map(|name| run_test(name, args)).collect::<Vec<_>>();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..thread_count(args)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    })
}

fn thread_count(args: &[String]) -> usize {
    let words = args.iter().flat_map(|arg| arg.split('='));
    let from_flag = words.skip_while(|word| *word != "--test-threads").nth(1).map(str::to_owned);
    let configured = from_flag.or_else(|| env::var("RUST_TEST_THREADS").ok());
    match configured.and_then(|count| count.parse::<NonZeroUsize>().ok()) {
        Some(count) => count.get(),
        None => thread::available_parallelism().map_or(1, NonZeroUsize::get),
    }
}

fn run_test(name: &str, args: &[String]) -> io::Result<Outcome> {
    let has_flag = |flags: &[&str]| args.iter().any(|arg| flags.contains(&arg.as_str()));
    let mut command = this_program()?;
    command.args(["--exact", name]);
    if has_flag(&["--ignored", "--include-ignored"]) {
        command.arg("--include-ignored");
    }
    let shows_output = has_flag(&["--nocapture", "--no-capture", "--show-output"]);
    if shows_output {
        command.arg("--nocapture").stderr(Stdio::inherit());
    }
    let output = command.output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        println!("{name} failed with {}:\n{stdout}{}", output.status, String::from_utf8_lossy(&output.stderr));
        return Ok(Outcome::Failed);
    }
    let result_line = stdout.lines().find(|line| line.starts_with(&format!("test {name} "))).unwrap_or_default();
    println!("{}", if shows_output { &stdout } else { result_line });
    Ok(if result_line.contains(" ... ignored") { Outcome::Ignored } else { Outcome::Passed })
}

fn this_program() -> io::Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    command.env(CHILD_VARIABLE, "1");
    Ok(command)
}
