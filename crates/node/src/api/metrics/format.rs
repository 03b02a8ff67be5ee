//! The two text formats of `/metrics`.

/// A text format for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    OpenMetrics,
    /// Version 0.0.4 of the Prometheus text format.
    Prometheus,
}

impl Format {
    /// OpenMetrics, unless the `Accept` header prefers plain text.
    pub(crate) fn for_accept(accept: &str) -> Self {
        let quality = |wanted: &[&str]| {
            let qualities = accept.split(',').filter_map(|range| {
                let mut parts = range.split(';').map(str::trim);
                let media = parts.next()?;
                let quality = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok());
                let is_wanted = wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(media));
                is_wanted.then_some(quality.unwrap_or(1.0))
            });
            qualities.fold(0.0, f32::max)
        };
        match quality(&["text/plain", "text/*"]) > quality(&["application/openmetrics-text"]) {
            true => Self::Prometheus,
            false => Self::OpenMetrics,
        }
    }

    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Converts OpenMetrics text to this format. Samples stay the same. The Prometheus format names a family like its
    /// samples, and has no type `info`.
    pub(crate) fn convert(self, open_metrics: String) -> String {
        if self == Self::OpenMetrics {
            return open_metrics;
        }
        let (mut text, mut help) = (String::with_capacity(open_metrics.len()), "");
        for line in open_metrics.lines() {
            let described = |prefix: &str| line.strip_prefix(prefix)?.split_once(' ');
            if let Some((_, of_family)) = described("# HELP ") {
                help = of_family;
            } else if let Some((name, kind)) = described("# TYPE ") {
                let (suffix, kind) = match kind {
                    "counter" => ("_total", kind),
                    "info" => ("_info", "gauge"),
                    _ => ("", kind),
                };
                text += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
            } else if !line.starts_with('#') {
                text.extend([line, "\n"]);
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_the_one_that_the_scraper_prefers() {
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for accept in ["", "*/*", "q=;;,", "text/plain;q=0", prometheus] {
            assert_eq!(Format::for_accept(accept), Format::OpenMetrics, "{accept}");
        }
        for accept in ["text/plain", "application/openmetrics-text; q=0.1, Text/Plain, */*"] {
            assert_eq!(Format::for_accept(accept), Format::Prometheus, "{accept}");
        }
    }

    #[test]
    fn families_of_the_prometheus_format_are_named_like_their_samples() {
        let text = "# HELP a Calls.\n# TYPE a counter\na_total 1\n# HELP b Build.\n# TYPE b info\nb_info{v=\"1\"} 1\n# EOF\n";
        assert_eq!(
            Format::Prometheus.convert(text.into()),
            "# HELP a_total Calls.\n# TYPE a_total counter\na_total 1\n# HELP b_info Build.\n# TYPE b_info gauge\nb_info{v=\"1\"} 1\n"
        );
    }
}
