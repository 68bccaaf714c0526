//! The figures that a part of the demo measures, their goals, and the report at its end.

use std::{fmt, fs, path::Path};

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::args::Demo;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Goal {
    /// The measurement has no goal, and is only reported.
    Any,
    /// An upper limit on an idle machine. A figure above it is marked, and does not fail the demo: the machine may be busy.
    Target(f64),
    Exactly(u64),
    AtLeast(u64),
    AtMost(f64),
    True,
    False,
}

pub const ZERO: Goal = Goal::Exactly(0);

pub type Goals = &'static [(&'static str, Goal)];

impl Goal {
    pub fn is_met(self, value: &Value) -> bool {
        match self {
            Self::Any => true,
            Self::Target(most) | Self::AtMost(most) => value.as_f64().is_some_and(|value| value <= most),
            Self::Exactly(expected) => *value == expected,
            Self::AtLeast(least) => value.as_u64() >= Some(least),
            Self::True => *value == true,
            Self::False => *value == false,
        }
    }

    fn is_promise(self) -> bool {
        !matches!(self, Self::Any | Self::Target(_))
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => Ok(()),
            Self::Target(most) | Self::AtMost(most) => write!(f, "at most {most}"),
            Self::Exactly(expected) => write!(f, "{expected}"),
            Self::AtLeast(least) => write!(f, "{least} or more"),
            Self::True => write!(f, "true"),
            Self::False => write!(f, "false"),
        }
    }
}

#[derive(Debug)]
pub struct Figures {
    /// The measurements, as a JSON object. Those with a goal start as null; others can be added without a goal.
    pub values: Value,
    goals: Vec<(&'static str, Goal)>,
}

impl Figures {
    pub fn new(goals: Goals) -> Self {
        Self { values: goals.iter().map(|(name, _)| (*name, Value::Null)).collect(), goals: goals.to_vec() }
    }

    pub fn set(&mut self, name: &str, value: impl Into<Value>) {
        self.values[name] = value.into();
    }

    /// Sets the figures that a script has written as lines of `NAME VALUE`. The last value of each counts.
    pub fn read(&mut self, file: &Path) {
        let measured = fs::read_to_string(file).unwrap_or_default();
        for (name, value) in measured.lines().filter_map(|line| line.split_once(' ')) {
            self.set(name, serde_json::from_str::<Value>(value).unwrap_or(Value::Null));
        }
    }

    pub fn add(&mut self, name: &str, amount: usize) {
        self.set(name, self.values[name].as_u64().unwrap_or(0) + amount as u64);
    }

    /// Allows unmeasured figures, for a partial run. Otherwise a missing figure fails its goal.
    pub fn excuse_missing(&mut self) {
        self.goals.retain(|(name, _)| !self.values[name].is_null());
    }

    /// The value of a figure, if it was measured and misses its goal.
    pub fn missed(&self, name: &str) -> Option<String> {
        let ((_, goal), value) = (self.goals.iter().find(|it| it.0 == name)?, &self.values[name]);
        (!value.is_null() && !goal.is_met(value)).then(|| value.to_string())
    }

    pub fn broken(&self) -> Vec<String> {
        let broken =
            self.goals.iter().filter(|(name, goal)| goal.is_promise() && !goal.is_met(&self.values[name]));
        broken
            .map(|(name, goal)| match (&self.values[name], goal) {
                (Value::Null, _) => format!("{name} was not measured"),
                (value, Goal::AtMost(most)) => format!("{name} is {value}, above {most}"),
                (value, _) => format!("{name} is {value}, and the promise is {goal}"),
            })
            .collect()
    }

    /// A line for each figure that was measured.
    pub fn show(&self) -> String {
        let names = self.values.as_object().into_iter().flat_map(|all| all.keys());
        let further =
            names.filter(|name| self.goals.iter().all(|it| it.0 != *name)).map(|name| (&**name, Goal::Any));
        let mut text = String::new();
        for (name, goal) in self.goals.iter().copied().chain(further) {
            let value = match &self.values[name] {
                Value::Null => continue,
                value if value.is_f64() => format!("{:.2}", value.as_f64().unwrap_or_default()),
                value => value.to_string(),
            };

            let (mark, goal) = match (goal, goal.is_met(&self.values[name])) {
                (Goal::Any, _) => ("", String::new()),
                (Goal::Target(_), true) => ("ok", format!("goal: {goal}")),
                (Goal::Target(_), false) => ("slow", format!("goal: {goal}, on an idle machine")),
                (_, is_met) => (if is_met { "ok" } else { "BAD" }, format!("promise: {goal}")),
            };
            text.push_str(&format!("  {mark:<4}  {name:<26} {value:>8}  {goal}\n"));
        }

        text
    }

    pub fn print(&self, options: Demo) {
        eprint!("{}", self.show());
        if options.json {
            println!("{:#}", self.values);
        }
    }

    /// Prints the figures (as JSON only for a complete run). Fails if the run failed or a goal was missed.
    pub fn report(&self, played: Result<()>, options: Demo) -> Result<()> {
        self.print(Demo { json: options.json && played.is_ok(), ..options });
        played.and_then(|()| verdict(&self.broken()))
    }

    /// Reports the measurements of a demo part that continues after failures, and includes `failures` in the JSON.
    pub fn report_failures(mut self, failures: &[String], options: Demo) -> Result<()> {
        self.set("failures", failures);
        self.print(options);
        verdict(failures)
    }
}

pub fn verdict(broken: &[String]) -> Result<()> {
    ensure!(broken.is_empty(), "a promise is broken: {}", broken.join("; "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_figure_that_is_missing_or_wrong_breaks_its_promise() {
        let cases: [(Goals, _, _, _); 5] = [
            (&[("a", Goal::Exactly(5))], json!(5), json!(4), "a is 4, and the promise is 5"),
            (&[("a", Goal::AtLeast(1))], json!(1), json!(0), "a is 0, and the promise is 1 or more"),
            (&[("a", Goal::AtMost(5.0))], json!(5), json!(5.1), "a is 5.1, above 5"),
            (&[("a", Goal::True)], json!(true), json!(false), "a is false, and the promise is true"),
            (&[("a", Goal::False)], json!(false), json!(true), "a is true, and the promise is false"),
        ];

        for (goals, good, bad, message) in cases {
            let mut figures = Figures::new(goals);
            assert_eq!(figures.values, json!({ "a": null }));
            assert_eq!(figures.broken(), ["a was not measured"]);
            figures.set("a", bad);
            assert_eq!(figures.broken(), [message]);
            figures.set("a", good);
            assert!(figures.broken().is_empty());
        }
    }
}
