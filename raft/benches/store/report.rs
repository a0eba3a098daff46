//! Rows of the report: each has a figure, its limit, and a raw figure of the machine.

/// One figure.
pub struct ReportRow {
    pub label: String,
    pub figure: f64,
    pub unit: &'static str,
    pub with_bound: Option<FigureBound>,
    /// Ratio of the figure to a raw one, and the name of the raw one.
    pub with_ratio: Option<(f64, &'static str)>,
    /// Remark on the figure.
    pub with_note: String,
}

#[derive(Clone, Copy)]
pub enum FigureBound {
    AtLeast(f64),
    Below(f64),
}

impl ReportRow {
    pub fn new(what: impl Into<String>, figure: f64, unit: &'static str) -> Self {
        Self { label: what.into(), figure, unit, with_bound: None, with_ratio: None, with_note: String::new() }
    }

    pub fn with_bound(mut self, bound: FigureBound) -> Self {
        self.with_bound = Some(bound);
        self
    }

    pub fn with_ratio(mut self, raw: f64, of: &'static str) -> Self {
        self.with_ratio = Some((self.figure / raw, of));
        self
    }

    pub fn with_note(mut self, note: impl Into<String>) -> Self {
        self.with_note = note.into();
        self
    }

    pub fn misses_bound(&self) -> bool {
        match self.with_bound {
            Some(FigureBound::AtLeast(least)) => self.figure < least,
            Some(FigureBound::Below(most)) => self.figure >= most,
            None => false,
        }
    }

    pub fn to_text(&self) -> String {
        let bound = match self.with_bound {
            Some(FigureBound::AtLeast(n)) => format!(">= {}", format_figure(n)),
            Some(FigureBound::Below(n)) => format!("< {}", format_figure(n)),
            None => String::new(),
        };
        let verdict = match (self.with_bound.is_some(), self.misses_bound()) {
            (false, _) => "",
            (true, false) => "met",
            (true, true) => "MISSED",
        };
        let ratio = self.with_ratio.map_or(String::new(), |(ratio, of)| format!("{ratio:.2} x {of}"));
        let (figure, unit) = (format_figure(self.figure), self.unit);
        format!("{:44} {figure:>9} {unit:8} {bound:>10} {verdict:6}  {ratio:34} {}", self.label, self.with_note)
    }

    pub fn to_json(&self) -> String {
        let bound = match self.with_bound {
            Some(FigureBound::AtLeast(n)) => format!(r#","at_least":{n}"#),
            Some(FigureBound::Below(n)) => format!(r#","below":{n}"#),
            None => String::new(),
        };
        let ratio = self.with_ratio.map_or(String::new(), |(ratio, of)| format!(r#","ratio":{ratio:.4},"of":"{of}""#));
        let head = format!(r#""what":"{}","figure":{:.3},"unit":"{}""#, self.label, self.figure, self.unit);
        format!(r#"{{{head}{bound}{ratio},"missed":{},"note":"{}"}}"#, self.misses_bound(), self.with_note)
    }
}

fn format_figure(n: f64) -> String {
    if n >= 100.0 { format!("{n:.0}") } else { format!("{n:.3}") }
}
