//! Draws a report's bar chart, with a group of bars for each workload.

use std::path::Path;

use anyhow::Result;
use plotters::prelude::{
    Color, DrawingArea, EmptyElement, IntoDrawingArea, RGBColor, Rectangle, SVGBackend, Text,
};
use plotters::style::{IntoFont, ShapeStyle};

use super::Row;

const WIDTH: i32 = 900;
const BAR_HEIGHT: i32 = 18;
const TITLE_HEIGHT: i32 = 30;
/// The x coordinate of the bars' left edge, and the length of the longest bar.
const BAR_LEFT: i32 = 190;
const MAX_BAR_LENGTH: f64 = 540.0;

const OTTLA_COLOR: RGBColor = RGBColor(0x1f, 0x6f, 0xb4);
const OTHER_COLOR: RGBColor = RGBColor(0xb0, 0xb7, 0xbf);

/// Draws the rows, which must be grouped by workload.
pub(super) fn draw(path: &Path, rows: &[Row]) -> Result<()> {
    let groups: Vec<&[Row]> = rows.chunk_by(|a, b| a.workload == b.workload).collect();
    let count = i32::try_from(rows.len())?;
    let height = count * BAR_HEIGHT + i32::try_from(groups.len())? * TITLE_HEIGHT + TITLE_HEIGHT;
    let size = (u32::try_from(WIDTH)?, u32::try_from(height)?);
    let area = SVGBackend::new(path, size).into_drawing_area();
    let draw_error = |error| anyhow::anyhow!("failed to draw {}: {error}", path.display());
    area.fill(&plotters::style::WHITE).map_err(|e| draw_error(e.to_string()))?;
    let mut top = TITLE_HEIGHT / 2;
    for group in groups {
        draw_group(&area, group, top).map_err(|e| draw_error(e.to_string()))?;
        top += TITLE_HEIGHT + BAR_HEIGHT * i32::try_from(group.len())?;
    }
    area.present().map_err(|e| draw_error(e.to_string()))
}

type Area<'a> = DrawingArea<SVGBackend<'a>, plotters::coord::Shift>;

fn draw_group(area: &Area<'_>, group: &[Row], top: i32) -> Result<()> {
    let Some(first) = group.first() else { return Ok(()) };
    let title = format!("{} ({})", first.workload, first.unit);
    let longest = group.iter().map(|row| row.spread.median).fold(f64::MIN_POSITIVE, f64::max);
    area.draw(&Text::new(title, (10, top), ("sans-serif", 15).into_font()))?;
    for (row, at) in group.iter().zip((top + 20..).step_by(18)) {
        let color = if row.contestant.starts_with("ottla") { OTTLA_COLOR } else { OTHER_COLOR };
        #[allow(clippy::cast_possible_truncation, reason = "a pixel coordinate")]
        let end = BAR_LEFT + (row.spread.median / longest * MAX_BAR_LENGTH) as i32;
        let style: ShapeStyle = color.filled();
        let font = || ("sans-serif", 12).into_font();
        area.draw(
            &(EmptyElement::at((0, at))
                + Text::new(row.contestant.clone(), (24, 1), font())
                + Rectangle::new([(BAR_LEFT, 0), (end, BAR_HEIGHT - 4)], style)
                + Text::new(format!("{:.0}", row.spread.median), (end + 6, 1), font())),
        )?;
    }
    Ok(())
}
