//! Line charts without JavaScript. The lines are a stretchable SVG; the labels are HTML, so they keep their size.

use super::html::escape_html;

pub(super) struct Chart {
    pub(super) title: String,
    /// The x position and tooltip label of each data point.
    pub(super) positions: Vec<Mark>,
    /// The x position of the right edge. The left edge is at 0.
    pub(super) width: f64,
    pub(super) ticks: Vec<Mark>,
    pub(super) spans: Vec<Span>,
    pub(super) lines: Vec<Line>,
    pub(super) limits: Vec<Limit>,
    pub(super) format_value: fn(f64) -> String,
    pub(super) is_logarithmic: bool,
}

/// A labeled position on the x axis.
pub(super) struct Mark {
    pub(super) x: f64,
    pub(super) label: String,
}

/// A shaded range of the x axis.
pub(super) struct Span {
    pub(super) from: f64,
    pub(super) to: f64,
    pub(super) label: String,
}

pub(super) struct Line {
    pub(super) name: String,
    /// One value for each of [`Chart::positions`].
    pub(super) values: Vec<Option<f64>>,
}

/// A threshold, drawn as a horizontal line.
pub(super) struct Limit {
    pub(super) value: f64,
    pub(super) label: String,
    pub(super) is_crossed: bool,
}

/// Converts values to vertical positions.
struct YAxis {
    is_logarithmic: bool,
    /// The values at the bottom and at the top of the plot.
    low: f64,
    high: f64,
}

/// A position in the plot, in percent of its width and height.
struct Point {
    left: f64,
    top: f64,
}

/// The tick interval: 1, 2 or 5 times a power of ten, so that about four intervals cover the range.
pub(super) fn tick_interval(range: f64) -> f64 {
    let power = 10_f64.powf((range / 5.0).log10().floor());
    [1.0, 2.0, 5.0]
        .into_iter()
        .map(|it| it * power)
        .find(|tick_interval| range <= tick_interval * 5.0)
        .unwrap_or(power * 10.0)
}

impl Chart {
    /// Renders the chart. Returns an empty string if no value is above zero.
    pub(super) fn render_html(mut self) -> String {
        self.lines.retain(|line| line.values.iter().flatten().any(|value| *value > 0.0));
        if self.lines.is_empty() {
            return String::new();
        }

        let grid_lines = self.grid_lines();
        let y_axis = YAxis {
            is_logarithmic: self.is_logarithmic,
            low: grid_lines.first().copied().unwrap_or_default(),
            high: grid_lines.last().copied().unwrap_or_default(),
        };

        let mut html = String::from("<figure>");
        html += &self.render_caption();

        html += "<div class=plot>";
        html += &self.render_spans();
        html += &self.render_axes(&grid_lines, &y_axis);
        for limit in &self.limits {
            html += &limit.render_html(y_axis.top_percent(limit.value));
        }

        html += &format!(
            "<svg viewBox='0 0 100 100' preserveAspectRatio=none role=img aria-label='{}'>",
            self.title
        );
        html += &self.render_lines(&y_axis);
        html += &self.render_tooltips();
        html + "</svg></div></figure>\n"
    }

    fn render_caption(&self) -> String {
        let mut html = format!("<figcaption><h3>{}</h3>", self.title);
        for (color, line) in self.lines.iter().enumerate() {
            html += &format!("<span class='key c{color}'>{}</span>", line.name);
        }
        html + "</figcaption>"
    }

    fn render_spans(&self) -> String {
        let mut html = String::new();
        for span in &self.spans {
            let left = self.left_percent(span.from);
            let width = self.left_percent(span.to) - left;
            let label = escape_html(&span.label);
            html +=
                &format!("<div class=span style='left:{left:.2}%;width:{width:.2}%'>{label}</div>");
        }
        html
    }

    fn render_axes(&self, grid_lines: &[f64], y_axis: &YAxis) -> String {
        let mut html = String::new();
        for value in grid_lines {
            let top = y_axis.top_percent(*value);
            let label = (self.format_value)(*value);
            html += &format!("<div class=level style='top:{top:.2}%'><span>{label}</span></div>");
        }

        for tick in &self.ticks {
            let left = self.left_percent(tick.x);
            html += &format!("<span class=tick style='left:{left:.2}%'>{}</span>", tick.label);
        }
        html
    }

    fn render_lines(&self, y_axis: &YAxis) -> String {
        // The maximum goes below the other lines, which it would hide wherever they are equal.
        let mut lines: Vec<_> = self.lines.iter().enumerate().collect();
        lines.sort_by_key(|(_, line)| line.name != "max");

        let mut svg = String::new();
        for (color, line) in lines {
            let mut points = Vec::new();
            for (position, value) in self.positions.iter().zip(&line.values) {
                let left = self.left_percent(position.x);
                points.push(value.map(|value| Point { left, top: y_axis.top_percent(value) }));
            }

            let max_class = if line.name == "max" { " max" } else { "" };
            svg += &render_line(&format!("c{color}{max_class}"), &points);
        }
        svg
    }

    /// One column around each position, whose tooltip lists the values of all lines.
    fn render_tooltips(&self) -> String {
        let width = 100.0 / self.positions.len() as f64;

        let mut svg = String::new();
        for (index, position) in self.positions.iter().enumerate() {
            let mut tooltip = position.label.clone();
            for line in &self.lines {
                if let Some(Some(value)) = line.values.get(index) {
                    tooltip += &format!("\n{}: {}", line.name, (self.format_value)(*value));
                }
            }

            let left = (self.left_percent(position.x) - width / 2.0).clamp(0.0, 100.0 - width);
            svg += &format!(
                "<rect x={left:.2} width={width:.2} height=100><title>{tooltip}</title></rect>"
            );
        }
        svg
    }

    fn left_percent(&self, x: f64) -> f64 {
        (100.0 * x / self.width).min(100.0)
    }

    /// The values of the horizontal grid lines, ascending; at least two.
    fn grid_lines(&self) -> Vec<f64> {
        let lines = || self.lines.iter().flat_map(|line| line.values.iter().flatten().copied());
        let values = || lines().chain(self.limits.iter().map(|it| it.value));
        let max_value = values().fold(1e-3, f64::max);
        if !self.is_logarithmic {
            return (0..=(max_value / tick_interval(max_value)).ceil() as u32)
                .map(|at| f64::from(at) * tick_interval(max_value))
                .collect();
        }
        let lowest = values().fold(max_value, f64::min).max(1e-3).log10().floor() as i32;
        (lowest..=(max_value.log10().ceil() as i32).max(lowest + 1))
            .map(|power| 10_f64.powi(power))
            .collect()
    }
}

impl YAxis {
    fn top_percent(&self, value: f64) -> f64 {
        let scale = |value: f64| if self.is_logarithmic { value.max(1e-3).log10() } else { value };
        let low = scale(self.low);
        100.0 - 100.0 * (scale(value) - low) / (scale(self.high) - low)
    }
}

impl Limit {
    fn render_html(&self, top: f64) -> String {
        let (class, mark) = if self.is_crossed { ("bad", "✗") } else { ("good", "✓") };
        let label = escape_html(&self.label);
        format!(
            "<div class='limit {class}' style='top:{top:.2}%'><span>{mark} {label}</span></div>"
        )
    }
}

/// SVG paths through the points, with a gap for each missing one and a dot for each isolated one.
fn render_line(class: &str, points: &[Option<Point>]) -> String {
    let mut lines = String::new();
    let mut dots = String::new();
    for run in points.split(Option::is_none) {
        let run: Vec<_> =
            run.iter().flatten().map(|Point { left, top }| format!("{left:.2} {top:.2}")).collect();
        match &run[..] {
            [] => {}
            [only] => dots += &format!("M{only}h0"),
            _ => lines += &format!("M{}", run.join("L")),
        }
    }
    format!("<path class='{class}' d='{lines}'/><path class='{class} dots' d='{dots}'/>")
}
