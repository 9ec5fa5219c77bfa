//! Line charts without JavaScript. The lines are a stretchable SVG; the labels are HTML, so they keep their size.

use super::html::escape_html;

pub(super) struct Chart {
    pub(super) title: String,
    /// Each data point's x position (from 0 to `width`) and tooltip label.
    pub(super) positions: Vec<(f64, String)>,
    pub(super) width: f64,
    pub(super) ticks: Vec<(f64, String)>,
    /// Shaded x ranges, each with a label.
    pub(super) spans: Vec<(f64, f64, String)>,
    pub(super) lines: Vec<(String, Vec<Option<f64>>)>,
    pub(super) limits: Vec<Limit>,
    pub(super) format_value: fn(f64) -> String,
    pub(super) is_logarithmic: bool,
}

/// A threshold, drawn as a horizontal line.
pub(super) struct Limit {
    pub(super) value: f64,
    pub(super) label: String,
    pub(super) is_crossed: bool,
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
        self.lines.retain(|(_, values)| values.iter().flatten().any(|value| *value > 0.0));
        if self.lines.is_empty() {
            return String::new();
        }

        let grid_lines = self.grid_lines();
        let scale = |value: f64| if self.is_logarithmic { value.max(1e-3).log10() } else { value };
        let [low, high] = [grid_lines.first(), grid_lines.last()]
            .map(|level| scale(level.copied().unwrap_or_default()));
        let y = |value| 100.0 - 100.0 * (scale(value) - low) / (high - low);
        let x = |position: f64| (100.0 * position / self.width).min(100.0);

        let mut html = format!("<figure><figcaption><h3>{}</h3>", self.title);
        html.extend(
            self.lines
                .iter()
                .zip(0..)
                .map(|((name, _), at)| format!("<span class='key c{at}'>{name}</span>")),
        );
        html += "</figcaption><div class=plot>";

        for (from, to, name) in &self.spans {
            html += &format!(
                "<div class=span style='left:{:.2}%;width:{:.2}%'>{}</div>",
                x(*from),
                x(*to) - x(*from),
                escape_html(name)
            );
        }
        html.extend(grid_lines.iter().map(|it| {
            format!(
                "<div class=level style='top:{:.2}%'><span>{}</span></div>",
                y(*it),
                (self.format_value)(*it)
            )
        }));
        html.extend(self.ticks.iter().map(|(position, name)| {
            format!("<span class=tick style='left:{:.2}%'>{name}</span>", x(*position))
        }));
        html.extend(self.limits.iter().map(|it| it.render_html(y(it.value))));

        html += &format!(
            "<svg viewBox='0 0 100 100' preserveAspectRatio=none role=img aria-label='{}'>",
            self.title
        );

        // The maximum goes below the other lines, which it would hide wherever they are equal.
        let mut lines: Vec<_> = self.lines.iter().zip(0..).collect();
        lines.sort_by_key(|((name, _), _)| name != "max");
        for ((name, values), at) in lines {
            let class = if name == "max" { " max" } else { "" };
            let points = self.positions.iter().zip(values);
            let points = points.map(|((position, _), value)| Some((x(*position), y((*value)?))));
            html += &render_line(&format!("c{at}{class}"), &Vec::from_iter(points));
        }

        let width = 100.0 / self.positions.len() as f64;
        for (at, (position, name)) in self.positions.iter().enumerate() {
            let values = self.lines.iter().filter_map(|(line, values)| {
                Some(format!("\n{line}: {}", (self.format_value)((*values.get(at)?)?)))
            });
            let left = (x(*position) - width / 2.0).clamp(0.0, 100.0 - width);
            let values = values.collect::<String>();
            html += &format!(
                "<rect x={left:.2} width={width:.2} height=100><title>{name}{values}</title></rect>"
            );
        }

        html + "</svg></div></figure>\n"
    }

    /// The values of the horizontal grid lines, ascending; at least two.
    fn grid_lines(&self) -> Vec<f64> {
        let lines = || self.lines.iter().flat_map(|(_, values)| values.iter().flatten().copied());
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
fn render_line(class: &str, points: &[Option<(f64, f64)>]) -> String {
    let mut lines = String::new();
    let mut dots = String::new();
    for run in points.split(Option::is_none) {
        let run: Vec<_> = run.iter().flatten().map(|(x, y)| format!("{x:.2} {y:.2}")).collect();
        match &run[..] {
            [] => {}
            [only] => dots += &format!("M{only}h0"),
            _ => lines += &format!("M{}", run.join("L")),
        }
    }
    format!("<path class='{class}' d='{lines}'/><path class='{class} dots' d='{dots}'/>")
}
