//! A benchmark's results: named figures that are printed as a table or JSON and checked against limits, and the
//! latency histograms behind them.

use std::{cmp::Ordering, str::FromStr, sync::Arc, time::Duration};

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde_json::{Map, Value};

use crate::cli::CliError;

/// Longer latencies are clamped to this.
const HISTOGRAM_LATENCY_MAX_US: u64 = 120_000_000;
/// Number of latencies that a task collects before it locks the shared histogram.
const LATENCY_BATCH_SIZE: usize = 512;

/// Named figures, in display order. Each name includes its unit, if it has one.
pub struct BenchFigures {
    bench: &'static str,
    figures: Vec<(String, f64)>,
}

impl BenchFigures {
    pub fn new(bench: &'static str) -> Self {
        Self { bench, figures: Vec::new() }
    }

    pub fn add(&mut self, name: impl Into<String>, value: f64) {
        self.figures.push((name.into(), value));
    }

    pub fn append_with_prefix(&mut self, prefix: &str, other: Self) {
        self.figures.extend(other.figures.into_iter().map(|(name, value)| (format!("{prefix}{name}"), value)));
    }

    /// Adds p50, p90, p99 and the maximum of a histogram, in milliseconds.
    pub fn add_percentiles(&mut self, prefix: &str, latency: &LatencyHistogram) {
        let histogram = latency.0.lock();
        if histogram.is_empty() {
            return;
        }
        let ms = |us: u64| us as f64 / 1000.0;
        for (name, quantile) in [("p50", 0.5), ("p90", 0.9), ("p99", 0.99)] {
            self.add(format!("{prefix}{name}_ms"), ms(histogram.value_at_quantile(quantile)));
        }
        self.add(format!("{prefix}max_ms"), ms(histogram.max()));
    }

    pub fn to_json(&self) -> String {
        let mut object = Map::new();
        object.insert("bench".into(), self.bench.into());
        object.extend(self.figures.iter().map(|(name, value)| (name.clone(), Value::from(*value))));
        format!("{:#}\n", Value::Object(object))
    }

    pub fn to_table(&self) -> String {
        let width = self.figures.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        self.figures
            .iter()
            .map(|(name, value)| format!("{name:width$}  {}\n", format_significant_digits(*value)))
            .collect()
    }

    /// Checks the `--max` and `--min` limits. A limit that names an unknown figure is a usage error.
    pub fn check_limits(&self, max: &[BenchLimit], min: &[BenchLimit]) -> Result<(), CliError> {
        let mut violations = Vec::new();
        let upper_limits = max.iter().map(|limit| (limit, Ordering::Greater, "above"));
        let lower_limits = min.iter().map(|limit| (limit, Ordering::Less, "below"));
        for (limit, violating_order, direction) in upper_limits.chain(lower_limits) {
            let value = self.value_of(&limit.figure)?;
            if value.partial_cmp(&limit.value) == Some(violating_order) {
                violations.push(format!(
                    "{} is {}, {direction} {}",
                    limit.figure,
                    format_significant_digits(value),
                    format_significant_digits(limit.value)
                ));
            }
        }
        if violations.is_empty() { Ok(()) } else { Err(CliError::failed(violations.join("; "))) }
    }

    fn value_of(&self, name: &str) -> Result<f64, CliError> {
        let value = self.figures.iter().find(|(figure, _)| figure == name).map(|(_, value)| *value);
        value.ok_or_else(|| {
            let names: Vec<&str> = self.figures.iter().map(|(name, _)| name.as_str()).collect();
            CliError::Usage(format!("there is no figure {name} here; choose from {}", names.join(", ")))
        })
    }
}

fn format_significant_digits(value: f64) -> String {
    match value.abs() {
        0.0 => "0".into(),
        ..0.01 => format!("{value:.5}"),
        ..1.0 => format!("{value:.3}"),
        ..100.0 => format!("{value:.2}"),
        _ => format!("{value:.0}"),
    }
}

#[derive(Clone, Debug)]
pub struct BenchLimit {
    figure: String,
    value: f64,
}

impl FromStr for BenchLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (figure, value) = text.split_once('=').ok_or("a limit is written FIGURE=VALUE, such as p99_ms=10")?;
        let value = value.parse().map_err(|_| format!("{value:?} is not a number"))?;
        Ok(Self { figure: figure.to_owned(), value })
    }
}

/// A histogram of latencies in microseconds, shared by many tasks.
#[derive(Clone)]
pub struct LatencyHistogram(Arc<Mutex<Histogram<u64>>>);

impl LatencyHistogram {
    pub fn new() -> Self {
        let significant_digits = 3;
        let histogram =
            Histogram::new_with_bounds(1, HISTOGRAM_LATENCY_MAX_US, significant_digits).expect("valid bounds");
        Self(Arc::new(Mutex::new(histogram)))
    }

    pub fn count(&self) -> u64 {
        self.0.lock().len()
    }

    pub fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_micros(self.0.lock().value_at_quantile(quantile))
    }

    pub fn record(&self, latency: Duration) {
        self.0.lock().saturating_record(to_micros(latency));
    }

    pub fn recorder(&self) -> LatencyRecorder {
        LatencyRecorder { shared: self.clone(), batch: Vec::with_capacity(LATENCY_BATCH_SIZE) }
    }
}

/// Adds one task's latencies to the shared histogram in batches, to reduce lock contention. It flushes on drop.
pub struct LatencyRecorder {
    shared: LatencyHistogram,
    batch: Vec<u64>,
}

impl LatencyRecorder {
    pub fn record(&mut self, latency: Duration) {
        self.batch.push(to_micros(latency));
        if self.batch.len() == LATENCY_BATCH_SIZE {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let mut histogram = self.shared.0.lock();
        self.batch.drain(..).for_each(|us| histogram.saturating_record(us));
    }
}

impl Drop for LatencyRecorder {
    fn drop(&mut self) {
        self.flush();
    }
}

fn to_micros(latency: Duration) -> u64 {
    u64::try_from(latency.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_bench_figures() -> BenchFigures {
        let latency = LatencyHistogram::new();
        let mut recorder = latency.recorder();
        (1..=1000).for_each(|ms| recorder.record(Duration::from_millis(ms)));
        drop(recorder);
        let mut report = BenchFigures::new("test");
        report.add("rate", 120_034.4);
        report.add_percentiles("", &latency);
        report
    }

    #[test]
    fn percentiles_include_every_recorded_latency() {
        let json: Value = serde_json::from_str(&sample_bench_figures().to_json()).unwrap();
        for (name, expected_ms) in [("p50_ms", 500.0), ("p99_ms", 990.0), ("max_ms", 1000.0)] {
            let relative_error = (json[name].as_f64().unwrap() / expected_ms - 1.0).abs();
            assert!(relative_error < 0.01, "{json}");
        }
    }

    #[test]
    fn table_aligns_and_rounds_figures() {
        let table = sample_bench_figures().to_table();
        assert!(table.starts_with("rate    120034\n"), "{table}");
    }

    fn limit(text: &str) -> Vec<BenchLimit> {
        vec![text.parse().unwrap()]
    }

    #[test]
    fn figure_beyond_its_limit_fails() {
        let figures = sample_bench_figures();
        assert!(figures.check_limits(&limit("p99_ms=2000"), &limit("rate=1")).is_ok());
        let too_slow = figures.check_limits(&limit("p99_ms=10"), &[]);
        assert!(matches!(too_slow, Err(CliError::Failed(why)) if why.contains("p99_ms")));
        assert!(matches!(figures.check_limits(&[], &limit("rate=1e9")), Err(CliError::Failed(_))));
    }

    #[test]
    fn unknown_figure_is_a_usage_error_that_lists_the_known_figures() {
        let unknown_figure = sample_bench_figures().check_limits(&limit("p98_ms=10"), &[]);
        assert!(matches!(unknown_figure, Err(CliError::Usage(why)) if why.contains("p99_ms")));
    }

    #[test]
    fn limit_needs_a_numeric_value() {
        assert!("p99_ms".parse::<BenchLimit>().is_err());
        assert!("p99_ms=fast".parse::<BenchLimit>().is_err());
    }
}
