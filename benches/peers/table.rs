//! What was seen, as one table: of all rounds the middle one, and latencies of all of them together.

use super::{drive::Seen, measure::percentile_ms, plot::Line};

/// What the others are compared with, where it was measured: (name, heading).
const COMPARED: [(&str, &str); 3] = [("etcd-3", "etcd-3"), ("postgres-2", "pg-2"), ("redis-1", "redis-1")];

#[derive(Default)]
struct Row {
    concurrent: usize,
    name: String,
    rounds: Vec<Seen>,
    resident_mib: f64,
}

#[derive(Default)]
pub struct Table {
    rows: Vec<Row>,
}

/// The median: of an even number the mean of the two in the middle, or two rounds would tell only the one that flatters.
fn middle(mut values: Vec<f64>) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    let at = |place: usize| values.get(place).copied().unwrap_or(f64::NAN);
    at(values.len().saturating_sub(1) / 2).midpoint(at(values.len() / 2))
}

impl Row {
    fn rates(&self) -> Vec<f64> {
        self.rounds.iter().map(|seen| seen.cycles as f64 / seen.seconds).collect()
    }

    /// How much more than in another row: the middle of what each round shows.
    fn ratio(&self, other: &Row) -> f64 {
        middle(self.rates().iter().zip(other.rates()).map(|(own, other)| own / other).collect())
    }

    /// Of all rounds, sorted, µs.
    fn latencies(&self) -> Vec<u32> {
        let mut latencies: Vec<u32> = self.rounds.iter().flat_map(|seen| seen.latencies.iter().copied()).collect();
        latencies.sort_unstable();
        latencies
    }

    fn line(&self) -> String {
        let latencies = self.latencies();
        let cycles: f64 = self.rounds.iter().map(|seen| seen.cycles as f64).sum();
        let sum = |of: &dyn Fn(&Seen) -> f64| self.rounds.iter().map(of).sum::<f64>();
        format!(
            "{:<27} {:>9.0} {:>8.2} {:>8.2} {:>8.2} {:>9.3} {:>8.3} {:>8.0} {:>8.0}",
            self.name,
            middle(self.rates()),
            percentile_ms(&latencies, 0.5),
            percentile_ms(&latencies, 0.99),
            percentile_ms(&latencies, 0.999),
            sum(&|seen| seen.servers.processor_s) / cycles * 1000.0,
            sum(&|seen| seen.callers_s) / cycles * 1000.0,
            sum(&|seen| seen.servers.written_bytes) / cycles,
            self.resident_mib,
        )
    }
}

impl Table {
    pub fn add(&mut self, concurrent: usize, name: &str, seen: Seen, resident_mib: f64) {
        let found = self.rows.iter().position(|row| row.concurrent == concurrent && row.name == name);
        let at = found.unwrap_or_else(|| {
            self.rows.push(Row { concurrent, name: name.to_owned(), ..Row::default() });
            self.rows.len() - 1
        });
        self.rows[at].rounds.push(seen);
        self.rows[at].resident_mib = resident_mib;
    }

    /// The same as pictures: (file, title, lines).
    pub fn pictures(&self) -> [(&'static str, &'static str, Vec<Line>); 2] {
        [
            ("rate.svg", "Claimed and completed, cycles/s", self.lines(|row| middle(row.rates()))),
            ("p99.svg", "A durable write, p99, ms", self.lines(|row| percentile_ms(&row.latencies(), 0.99))),
        ]
    }

    fn lines(&self, value: impl Fn(&Row) -> f64) -> Vec<Line> {
        let mut lines: Vec<Line> = Vec::new();
        for row in &self.rows {
            let point = (row.concurrent as f64, value(row));
            match lines.iter_mut().find(|line| line.name == row.name) {
                Some(line) => line.points.push(point),
                None => lines.push(Line { name: row.name.clone(), points: vec![point] }),
            }
        }
        lines
    }

    /// One caller's writes against these of [`super::floor`], µs.
    pub fn print_against_floor(&self, mut floor: Vec<u32>) {
        floor.sort_unstable();
        let floor = percentile_ms(&floor, 0.5);
        println!("\na sync beside a round trip and a sync takes {floor:.3} ms (p50); a write, times that:");
        for row in self.rows.iter().filter(|row| row.concurrent == 1) {
            println!("{:<27} {:>9.2}", row.name, percentile_ms(&row.latencies(), 0.5) / floor);
        }
    }

    pub fn print(&self, concurrent: usize) {
        let rows: Vec<&Row> = self.rows.iter().filter(|row| row.concurrent == concurrent).collect();
        let other = |row: &Row, name: &str| {
            // Another build is compared protocol by protocol.
            let twin = format!("{name}@{}", row.name);
            rows.iter().find(|row| row.name == name || row.name == twin).copied()
        };
        let mut compared: Vec<_> =
            COMPARED.into_iter().filter(|(name, _)| rows.iter().any(|row| row.name == *name)).collect();
        compared.extend(rows.iter().filter_map(|row| row.name.rsplit_once('@')).map(|(build, _)| (build, build)));
        compared.dedup();
        println!(
            "\n{:<27} {:>9} {:-^26} {:-^18} {:>8} {:>8}",
            "", "", " a write, ms ", " s/1,000 cycles ", "written", "resident"
        );
        print!(
            "{:<27} {:>9} {:>8} {:>8} {:>8} {:>9} {:>8} {:>8} {:>8}",
            format!("{concurrent} callers"),
            "cycles/s",
            "p50",
            "p99",
            "p99.9",
            "servers",
            "callers",
            "B/cycle",
            "MiB"
        );
        compared.iter().for_each(|(_, heading)| print!(" {:>9}", format!("x {heading}")));
        println!();
        for row in &rows {
            print!("{}", row.line());
            for (name, _) in &compared {
                match other(row, name) {
                    Some(other) => print!(" {:>9.2}", row.ratio(other)),
                    None => print!(" {:>9}", "-"),
                }
            }
            println!();
        }
    }
}
