//! Formats the benchmark's results. Each row shows a figure, its limit and its ratio to a raw baseline.

pub struct BenchReportRow {
    pub label: String,
    pub figure: f64,
    pub unit: &'static str,
    pub bound: Option<BenchPassLimit>,
    /// The figure divided by a baseline, and that baseline's name.
    pub ratio: Option<(f64, &'static str)>,
    pub note: String,
}

#[derive(Clone, Copy)]
pub enum BenchPassLimit {
    AtLeast(f64),
    Below(f64),
}

impl BenchReportRow {
    pub fn new(what: impl Into<String>, figure: f64, unit: &'static str) -> Self {
        Self { label: what.into(), figure, unit, bound: None, ratio: None, note: String::new() }
    }

    pub fn with_bound(mut self, bound: BenchPassLimit) -> Self {
        self.bound = Some(bound);
        self
    }

    pub fn with_ratio(mut self, baseline: f64, baseline_name: &'static str) -> Self {
        self.ratio = Some((self.figure / baseline, baseline_name));
        self
    }

    pub fn with_note(mut self, note: impl Into<String>) -> Self {
        self.note = note.into();
        self
    }

    pub fn misses_bound(&self) -> bool {
        match self.bound {
            Some(BenchPassLimit::AtLeast(least)) => self.figure < least,
            Some(BenchPassLimit::Below(most)) => self.figure >= most,
            None => false,
        }
    }

    pub fn to_text(&self) -> String {
        let bound = match self.bound {
            Some(BenchPassLimit::AtLeast(n)) => format!(">= {}", format_bench_number(n)),
            Some(BenchPassLimit::Below(n)) => format!("< {}", format_bench_number(n)),
            None => String::new(),
        };
        let verdict = match self.bound {
            None => "",
            Some(_) if self.misses_bound() => "MISSED",
            Some(_) => "met",
        };
        let ratio = self.ratio.map_or(String::new(), |(ratio, of)| format!("{ratio:.2} x {of}"));
        let figure = format_bench_number(self.figure);
        let unit = self.unit;
        format!("{:44} {figure:>9} {unit:8} {bound:>10} {verdict:6}  {ratio:34} {}", self.label, self.note)
    }

    pub fn to_json(&self) -> String {
        let bound = match self.bound {
            Some(BenchPassLimit::AtLeast(n)) => format!(r#","at_least":{n}"#),
            Some(BenchPassLimit::Below(n)) => format!(r#","below":{n}"#),
            None => String::new(),
        };
        let ratio = self.ratio.map_or(String::new(), |(ratio, of)| format!(r#","ratio":{ratio:.4},"of":"{of}""#));
        let head = format!(r#""what":"{}","figure":{:.3},"unit":"{}""#, self.label, self.figure, self.unit);
        format!(r#"{{{head}{bound}{ratio},"missed":{},"note":"{}"}}"#, self.misses_bound(), self.note)
    }
}

fn format_bench_number(n: f64) -> String {
    if n >= 100.0 { format!("{n:.0}") } else { format!("{n:.3}") }
}
