//! The samples of a node's `/metrics` page. A node writes no timestamps, and no commas in the labels that are read here.

pub(crate) struct Samples(pub(crate) String);

pub(super) struct Sample<'a> {
    labels: &'a str,
    pub(super) value: f64,
}

impl Samples {
    pub(super) fn all<'a>(&'a self, metric: &'a str) -> impl Iterator<Item = Sample<'a>> {
        self.0.lines().filter_map(move |line| {
            let (labels, value) = line.strip_prefix(metric)?.rsplit_once(' ')?;
            let labels = if labels.is_empty() { labels } else { labels.strip_prefix('{')?.strip_suffix('}')? };
            Some(Sample { labels, value: value.parse().ok().filter(|value: &f64| value.is_finite())? })
        })
    }

    /// The value of a metric without labels. The error is its name.
    pub(crate) fn get(&self, metric: &'static str) -> Result<f64, &'static str> {
        self.all(metric).next().map(|sample| sample.value).ok_or(metric)
    }
}

impl Sample<'_> {
    pub(super) fn label(&self, name: &str) -> &str {
        let value = self.labels.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_default().trim_matches('"')
    }
}

#[cfg(test)]
mod tests {
    use super::Samples;

    proptest::proptest! {
        #[test]
        fn only_numbers_of_the_exact_metric_are_read(noise in "\\PC*", label in "[a-z -]*", value in -1e18..1e18) {
            let page = Samples(format!("up_total 1\nup NaN\nup{noise}x\nup{{ports=\"x\",port=\"{label}\"}} {value}\n"));
            let found: Vec<_> = page.all("up").map(|sample| (sample.label("port").to_owned(), sample.value)).collect();
            assert_eq!(found, [(label, value)]);
        }
    }
}
