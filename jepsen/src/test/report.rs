//! The report of a test run: statistics, the verdict and output files.

use std::path::Path;
use std::time::Duration;

use basalt_jepsen::history::History;
use basalt_jepsen::history::write::write_history_file;
use basalt_jepsen::nemesis::Episode;
use basalt_jepsen::render::{Shade, html_of_run};
use basalt_jepsen::stats::{Figures, Successes, figures};
use basalt_jepsen::workload::{ACCOUNT_START, ACCOUNTS, Workload};
use basalt_jepsen::{
    BankOptions, CheckOptions, Model, Verdict, check_bank, check_list_append, check_register,
    check_set,
};
use tempfile::TempDir;

use super::clients::Errors;
use crate::check;

/// A run fails if no operation succeeds for this long, not counting time during which a fault is
/// active.
const STALL_MAX: Duration = Duration::from_secs(10);

/// The raw results of one test run, before its history is checked.
pub struct Report {
    pub workload: Workload,
    pub seed: u64,
    /// The command line that repeats the run.
    pub again: String,
    /// The duration of the workload.
    pub length: Duration,
    /// Whether a signal stopped the run early.
    pub is_interrupted: bool,
    pub episodes: Vec<Episode>,
    pub history: History,
    pub errors: Errors,
    /// The final bucket count of each replica set, formatted for printing.
    pub buckets: String,
    /// Failures that are independent of the history, such as crashed or unresponsive nodes.
    pub troubles: Vec<String>,
    /// Whether the data is on tmpfs mounts, and so cannot be kept after the run.
    pub has_disks: bool,
    /// The directory that holds the logs and data.
    pub folder: TempDir,
}

impl Report {
    /// Checks the history, writes the requested files and prints the report. Returns whether the
    /// run passed. The logs, data and history are kept if the run failed or `keep_files` is set.
    pub fn conclude(
        self,
        history: Option<&Path>,
        html: Option<&Path>,
        keeps: bool,
    ) -> Result<bool, String> {
        if let Some(path) = history {
            write(path, write_history_file(&self.history, path))?;
        }
        print!("{}", self.figures());
        let (verdict, promise) = self.check()?;
        let is_possible = promise.map_or(verdict.is_clean(), |model| verdict.satisfies(model));
        if let Some(path) = html {
            write(path, std::fs::write(path, self.page(&verdict)))?;
        }
        let stall = self.stall();
        for trouble in self.troubles.iter().chain(&stall) {
            println!("{trouble}");
        }
        check::print(&verdict, promise, is_possible)?;
        let is_good = is_possible && self.troubles.is_empty() && stall.is_none();
        if !is_good || keeps {
            self.keep(&verdict)?;
        }
        Ok(is_good)
    }

    /// Returns a failure message if no operation succeeded for at least `STALL_MAX` of fault-free
    /// time.
    fn stall(&self) -> Option<String> {
        let broken = self.episodes.iter().map(|e| (nanoseconds(e.begins), nanoseconds(e.ends)));
        let broken: Vec<(i64, i64)> = broken.collect();
        let until_ns = nanoseconds(self.length);
        let stall_ns = Successes::of(&self.history).longest_stall_ns(&broken, until_ns);
        (stall_ns >= nanoseconds(STALL_MAX)).then(|| {
            let seconds = stall_ns as f64 / 1e9;
            format!("no operation succeeded for {seconds:.1} s while no fault was active")
        })
    }

    fn check(&self) -> Result<(Verdict, Option<Model>), String> {
        let options = CheckOptions { threads: check::cores(), ..CheckOptions::default() };
        let bank = BankOptions { total: Some(ACCOUNTS * ACCOUNT_START), allow_negative: false };
        let (verdict, promise) = match self.workload {
            Workload::Register => {
                (check_register(&self.history, &options), Some(Model::Linearizable))
            }
            Workload::ListAppend => {
                (check_list_append(&self.history, &options), Some(Model::StrictSerializable))
            }
            Workload::Bank => (check_bank(&self.history, &bank, &options), None),
            Workload::Set => (check_set(&self.history, &options), None),
        };
        Ok((verdict.map_err(|error| error.to_string())?, promise))
    }

    /// Formats the statistics that precede the verdict, including the longest outage after each
    /// fault.
    fn figures(&self) -> String {
        let whole = figures(&self.history, i64::MAX).pop().unwrap_or_default();
        let Figures { ok, failed, unknown, latency } = whole;
        let seconds = self.length.as_secs_f64();
        let ms = |ns: i64| ns as f64 / 1e6;
        let errors: Vec<String> =
            self.errors.iter().map(|(words, count)| format!("{words} × {count}")).collect();
        let mut text = format!(
            "{}, seed {}, {seconds:.0} s\n\
             operations   {ok} ok, {failed} failed, {unknown} unknown; {:.0} ok per second\n\
             latency      p50 {:.1} ms, p99 {:.1} ms, max {:.0} ms\n\
             errors       {}\n\
             buckets      {}\n\
             reproduce    {}\n",
            self.workload.name(),
            self.seed,
            ok as f64 / seconds,
            ms(latency.p50_ns),
            ms(latency.p99_ns),
            ms(latency.max_ns),
            if errors.is_empty() { "none".to_owned() } else { errors.join(", ") },
            self.buckets,
            self.again,
        );
        let successes = Successes::of(&self.history);
        let ends = self.episodes.iter().skip(1).map(|next| next.begins).chain([self.length]);
        for (episode, end) in self.episodes.iter().zip(ends) {
            let gap_ns = successes.longest_gap_ns(nanoseconds(episode.begins), nanoseconds(end));
            text += &format!(
                "  {:6.1} s     longest gap {:5.2} s: {}, for {:.1} s\n",
                episode.begins.as_secs_f64(),
                gap_ns as f64 / 1e9,
                episode.words,
                (episode.ends - episode.begins).as_secs_f64(),
            );
        }
        text
    }

    fn page(&self, verdict: &Verdict) -> String {
        let shades = self.episodes.iter().map(|episode| Shade {
            begins_ns: nanoseconds(episode.begins),
            ends_ns: nanoseconds(episode.ends),
            words: episode.words.clone(),
        });
        let shades: Vec<Shade> = shades.collect();
        let title = format!("{}, seed {}", self.workload.name(), self.seed);
        html_of_run(&self.history, verdict, &title, nanoseconds(self.length), &shades)
    }

    /// Keeps the run's directory and writes the history and the HTML report into it.
    fn keep(self, verdict: &Verdict) -> Result<(), String> {
        let page = self.page(verdict);
        let folder = self.folder.keep();
        let history = folder.join("history.edn");
        write(&history, write_history_file(&self.history, &history))?;
        let html = folder.join("history.html");
        write(&html, std::fs::write(&html, page))?;
        let data = if self.has_disks { "" } else { "data, " };
        println!("logs, {data}history and report are in {}", folder.display());
        Ok(())
    }
}

fn nanoseconds(time: Duration) -> i64 {
    time.as_nanos() as i64
}

fn write(path: &Path, done: std::io::Result<()>) -> Result<(), String> {
    done.map_err(|error| format!("cannot write {}: {error}", path.display()))
}
