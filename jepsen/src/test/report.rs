//! The report of a test run: statistics, the verdict and output files.

use std::path::Path;
use std::time::Duration;

use basalt_jepsen::history::History;
use basalt_jepsen::history::write::write_history_file;
use basalt_jepsen::nemesis::Episode;
use basalt_jepsen::render::{FaultInterval, run_html};
use basalt_jepsen::stats::{SuccessTimes, WindowStats, window_stats};
use basalt_jepsen::workload::{ACCOUNTS, INITIAL_BALANCE, Workload};
use basalt_jepsen::{
    BankOptions, CheckOptions, Model, Verdict, check_bank, check_list_append, check_register,
    check_set,
};
use tempfile::TempDir;

use super::clients::ErrorCounts;
use super::session::Isolation;
use crate::check;

/// A run fails if no operation succeeds for this long, not counting time during which a fault is
/// active.
const STALL_MAX: Duration = Duration::from_secs(10);

/// The raw results of one test run, before its history is checked.
pub struct Report {
    pub workload: Workload,
    pub isolation: Isolation,
    pub seed: u64,
    /// The command line that repeats the run.
    pub repeat_command: String,
    /// The duration of the workload.
    pub length: Duration,
    /// Whether a signal stopped the run early.
    pub is_interrupted: bool,
    pub episodes: Vec<Episode>,
    pub history: History,
    /// The list-append history, with the reads of transactions that rolled back as read-only
    /// transactions. It is empty for other workloads.
    pub observed: History,
    pub errors: ErrorCounts,
    /// The final bucket count of each replica set, formatted for printing.
    pub buckets: String,
    /// The queries that mirrors have served, and those of all successful requests. It is `None` if
    /// each process has one instance.
    pub mirror_reads: Option<(u64, u64)>,
    /// The numbers of forwarded and dropped packets, or `None` without network namespaces.
    pub packets: Option<String>,
    /// Failures that are independent of the history, such as crashed or unresponsive nodes.
    pub failures: Vec<String>,
    /// Whether the data is on tmpfs mounts, and so cannot be kept after the run.
    pub has_disks: bool,
    /// The directory that holds the logs and data.
    pub folder: TempDir,
}

impl Report {
    /// Checks the history, prints the report and returns whether the run passed. The history and
    /// the HTML report are written to the paths `history` and `html`, if given. The run's logs,
    /// data and history are kept if it failed or `keep_files` is set.
    pub fn finish(
        mut self,
        history: Option<&Path>,
        html: Option<&Path>,
        keep_files: bool,
    ) -> Result<bool, String> {
        if let Some(path) = history {
            write(path, write_history_file(&self.history, path))?;
        }
        print!("{}", self.format_stats());
        let stall = self.stall();
        let (mut verdict, expected_model) = self.check(&self.history)?;
        if self.workload == Workload::ListAppend
            && let Some(model) = expected_model.filter(|model| verdict.satisfies(*model))
        {
            let (observed, _) = self.check(&self.observed)?;
            if !observed.satisfies(model) {
                println!("transactions that rolled back are shown as read-only transactions");
                std::mem::swap(&mut self.history, &mut self.observed);
                verdict = observed;
            }
        }
        let is_valid = expected_model.map_or(verdict.is_clean(), |model| verdict.satisfies(model));
        if let Some(path) = html {
            write(path, std::fs::write(path, self.html_report(&verdict)))?;
        }
        for failure in self.failures.iter().chain(&stall) {
            println!("{failure}");
        }
        check::print(&verdict, expected_model, is_valid)?;
        let passed = is_valid && self.failures.is_empty() && stall.is_none();
        if !passed || keep_files {
            self.keep(&verdict)?;
        }
        Ok(passed)
    }

    /// Returns a failure message if no operation succeeded for at least `STALL_MAX` of fault-free
    /// time.
    fn stall(&self) -> Option<String> {
        let faults = self.episodes.iter().map(|e| (nanoseconds(e.begins), nanoseconds(e.ends)));
        let faults: Vec<(i64, i64)> = faults.collect();
        let until_ns = nanoseconds(self.length);
        let stall_ns =
            SuccessTimes::from_history(&self.history).longest_stall_ns(&faults, until_ns);
        (stall_ns >= nanoseconds(STALL_MAX)).then(|| {
            let seconds = stall_ns as f64 / 1e9;
            format!("no operation succeeded for {seconds:.1} s while no fault was active")
        })
    }

    fn check(&self, history: &History) -> Result<(Verdict, Option<Model>), String> {
        let options = CheckOptions { threads: check::cores(), ..CheckOptions::default() };
        let bank = BankOptions { total: Some(ACCOUNTS * INITIAL_BALANCE), allow_negative: false };
        let (verdict, expected_model) = match self.workload {
            Workload::Register => (check_register(history, &options), Some(Model::Linearizable)),
            Workload::ListAppend => {
                let model = match self.isolation {
                    Isolation::Serializable => Model::StrictSerializable,
                    Isolation::ReadCommitted => Model::StrongReadCommitted,
                };
                (check_list_append(history, &options), Some(model))
            }
            Workload::Bank => (check_bank(history, &bank, &options), None),
            Workload::Set => (check_set(history, &options), None),
        };
        Ok((verdict.map_err(|error| error.to_string())?, expected_model))
    }

    /// Formats the statistics that precede the verdict, including the longest outage after each
    /// fault.
    fn format_stats(&self) -> String {
        let totals = window_stats(&self.history, i64::MAX).pop().unwrap_or_default();
        let WindowStats { ok, failed, unknown, latency } = totals;
        let seconds = self.length.as_secs_f64();
        let ms = |ns: i64| ns as f64 / 1e6;
        let errors: Vec<String> =
            self.errors.iter().map(|(label, count)| format!("{label} × {count}")).collect();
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
            self.repeat_command,
        );
        if let Some((served, all)) = self.mirror_reads {
            let percent = 100 * served / all.max(1);
            text += &format!("mirrors      served {served} of about {all} queries ({percent}%)\n");
        }
        if let Some(packets) = &self.packets {
            text += &format!("packets      {packets}\n");
        }
        let successes = SuccessTimes::from_history(&self.history);
        let ends = self.episodes.iter().skip(1).map(|next| next.begins).chain([self.length]);
        for (episode, end) in self.episodes.iter().zip(ends) {
            let gap_ns = successes.longest_gap_ns(nanoseconds(episode.begins), nanoseconds(end));
            text += &format!(
                "  {:6.1} s     longest gap {:5.2} s: {}, for {:.1} s\n",
                episode.begins.as_secs_f64(),
                gap_ns as f64 / 1e9,
                episode.description,
                (episode.ends - episode.begins).as_secs_f64(),
            );
        }
        text
    }

    fn html_report(&self, verdict: &Verdict) -> String {
        let intervals = self.episodes.iter().map(|episode| FaultInterval {
            start_ns: nanoseconds(episode.begins),
            end_ns: nanoseconds(episode.ends),
            description: episode.description.clone(),
        });
        let intervals: Vec<FaultInterval> = intervals.collect();
        let title = format!("{}, seed {}", self.workload.name(), self.seed);
        run_html(&self.history, verdict, &title, nanoseconds(self.length), &intervals)
    }

    /// Keeps the run's directory and writes the history and the HTML report into it.
    fn keep(self, verdict: &Verdict) -> Result<(), String> {
        let page = self.html_report(verdict);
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
