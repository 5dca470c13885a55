//! Renders a timeline as SVG: read and write throughput in separate panels, and latency on a
//! logarithmic scale below. Periods without replies are shaded and labelled with their duration.

use std::io;
use std::ops::Range;

use plotters::coord::Shift;
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::{
    Cartesian2d, ChartBuilder, Circle, Color as _, DrawingArea, DrawingAreaErrorKind,
    IntoDrawingArea as _, IntoFont as _, PathElement, RGBColor, Rectangle, SVGBackend, WHITE,
};
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::timeline::{Point, Timeline};

/// The layout, in pixels.
const WIDTH: u32 = 960;
const HEADER_HEIGHT: u32 = 64;
const PANEL_HEIGHT: u32 = 240;
const MARGIN: i32 = 32;
const LEFT: i32 = 64;
const LINE_HEIGHT: i32 = 16;

/// A period without replies counts as a gap only if this many were expected, because empty
/// intervals are normal at low rates.
const MISSED_MIN: f64 = 10.0;

const TEXT: RGBColor = RGBColor(0x1f, 0x23, 0x28);
const GRID: RGBColor = RGBColor(0xe4, 0xe8, 0xec);
const BLUE: RGBColor = RGBColor(0x1f, 0x6f, 0xeb);
const GREEN: RGBColor = RGBColor(0x1a, 0x7f, 0x37);
const ORANGE: RGBColor = RGBColor(0xbc, 0x4c, 0x00);
const RED: RGBColor = RGBColor(0xcf, 0x22, 0x2e);
const PURPLE: RGBColor = RGBColor(0x66, 0x39, 0xba);

const FONT: (&str, u32) = ("sans-serif", 15);
const TITLE_FONT: (&str, u32) = ("sans-serif", 22);

/// A part of the picture, with coordinates in pixels.
type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// The space between the axes of a panel, with seconds from left to right.
type Plot<'a> = DrawingArea<SVGBackend<'a>, Cartesian2d<RangedCoordf64, RangedCoordf64>>;

type Drawn<T = ()> = Result<T, DrawingAreaErrorKind<io::Error>>;

/// One line of a panel.
struct Series {
    name: &'static str,
    colour: RGBColor,
    value: fn(&Point) -> u64,
}

const THROUGHPUTS: [Series; 2] = [
    Series { name: "Reads per second", colour: BLUE, value: |point| point.reads },
    Series { name: "Writes per second", colour: GREEN, value: |point| point.writes },
];

const LATENCIES: [Series; 3] = [
    Series { name: "p50", colour: BLUE, value: |point| point.p50_ns },
    Series { name: "p99", colour: ORANGE, value: |point| point.p99_ns },
    Series { name: "max", colour: RED, value: |point| point.max_ns },
];

impl Series {
    fn values(&self, timeline: &Timeline) -> Vec<u64> {
        timeline.points().iter().map(self.value).collect()
    }
}

/// The picture of `timeline` as an SVG document.
pub(crate) fn render(timeline: &Timeline, title: &str, subtitle: &str) -> String {
    let mut svg = String::new();
    draw_picture(&mut svg, timeline, title, subtitle).expect("writing to a String cannot fail");
    svg
}

fn draw_picture(svg: &mut String, timeline: &Timeline, title: &str, subtitle: &str) -> Drawn {
    let is_seen = |series: &&Series| series.values(timeline).iter().any(|count| *count > 0);
    let mut throughputs = Vec::from_iter(&THROUGHPUTS);
    if throughputs.iter().any(is_seen) {
        throughputs.retain(is_seen);
    }
    let height = HEADER_HEIGHT + PANEL_HEIGHT * if throughputs.len() == 1 { 2 } else { 3 };
    let picture = SVGBackend::with_string(svg, (WIDTH, height)).into_drawing_area();
    picture.fill(&WHITE)?;
    picture.draw_text(&printable(title), &TITLE_FONT.into_font().color(&TEXT), (LEFT, 16))?;
    draw_label(&picture, subtitle, (LEFT, 44), HPos::Left, TEXT)?;
    let panels = picture.split_vertically(HEADER_HEIGHT).1.split_evenly((throughputs.len() + 1, 1));
    let mut plots = Vec::new();
    for (series, panel) in throughputs.iter().zip(&panels) {
        plots.push(draw_throughput(panel, timeline, series)?);
    }
    // The names of the events are staggered, so that they stay readable.
    for (mark, row) in timeline.marks().iter().zip((3..7).cycle()) {
        draw_note(&plots[0], &mark.words, mark.at_ns as f64 / 1e9, row, PURPLE)?;
    }
    draw_latency(&panels[throughputs.len()], timeline)?;
    picture.present()
}

/// Returns the time at a number of intervals from the start.
fn seconds(timeline: &Timeline, intervals: f64) -> f64 {
    intervals * timeline.interval_ns() as f64 / 1e9
}

/// Draws what all panels have: the heading, the axes, and a line at each event.
fn draw_frame<'a>(
    panel: &Area<'a>,
    timeline: &Timeline,
    heading: &str,
    range: Range<f64>,
    labels_max: usize,
    label: fn(f64) -> String,
) -> Drawn<Plot<'a>> {
    let marks = Vec::from_iter(timeline.marks().iter().map(|mark| mark.at_ns as f64 / 1e9));
    let intervals = timeline.points().len().max(1) as f64;
    let end = seconds(timeline, intervals).max(marks.last().copied().unwrap_or_default());
    draw_label(panel, heading, (LEFT, LINE_HEIGHT / 2), HPos::Left, TEXT)?;
    let mut chart = ChartBuilder::on(panel)
        .margin_top(MARGIN)
        .margin_right(MARGIN)
        .x_label_area_size(MARGIN + LINE_HEIGHT)
        .y_label_area_size(LEFT)
        .build_cartesian_2d(0.0..end, range.clone())?;
    chart
        .configure_mesh()
        .max_light_lines(0)
        .bold_line_style(GRID)
        .axis_style(GRID)
        .label_style(FONT)
        .x_desc("time (s)")
        .x_label_formatter(&|at| short(*at))
        .y_labels(labels_max)
        .y_label_formatter(&|value| label(*value))
        .draw()?;
    let plot = chart.plotting_area().clone();
    for at in marks {
        plot.draw(&PathElement::new([(at, range.start), (at, range.end)], PURPLE))?;
    }
    Ok(plot)
}

fn draw_throughput<'a>(panel: &Area<'a>, timeline: &Timeline, series: &Series) -> Drawn<Plot<'a>> {
    let counts = series.values(timeline);
    let highest = timeline.per_second(counts.iter().copied().max().unwrap_or(0));
    let top = highest.max(1.0) * 1.1;
    let plot = draw_frame(panel, timeline, series.name, 0.0..top, 6, short)?;
    let mut rates = Vec::from_iter(counts.iter().map(|count| Some(timeline.per_second(*count))));
    for gap in gaps(&counts) {
        let [start, end] = [gap.start, gap.end].map(|index| seconds(timeline, index as f64));
        plot.draw(&Rectangle::new([(start, 0.0), (end, top)], RED.mix(0.1).filled()))?;
        draw_note(&plot, &format!("no reply for {} s", short(end - start)), start, 7, RED)?;
        rates[gap].fill(None);
    }
    draw_line(&plot, timeline, &rates, series.colour)?;
    Ok(plot)
}

/// The intervals without any answer where there should have been some.
fn gaps(counts: &[u64]) -> Vec<Range<usize>> {
    let with_answers = counts.iter().filter(|count| **count > 0).count();
    let usual = counts.iter().sum::<u64>() as f64 / with_answers.max(1) as f64;
    let mut gaps = Vec::new();
    let mut start = 0;
    for run in counts.chunk_by(|one, next| (*one == 0) == (*next == 0)) {
        let end = start + run.len();
        if run[0] == 0 && usual * run.len() as f64 >= MISSED_MIN {
            gaps.push(start..end);
        }
        start = end;
    }
    gaps
}

/// Draws the decimal logarithms of the latencies, and the failures.
fn draw_latency(panel: &Area<'_>, timeline: &Timeline) -> Drawn {
    let all = LATENCIES.iter().flat_map(|series| series.values(timeline)).filter(|ns| *ns > 0);
    // Whole powers of ten, at least one.
    let low = all.clone().min().map_or(3, u64::ilog10);
    let high = all.max().map_or(5, u64::ilog10) + 1;
    let (range, powers) = (f64::from(low)..f64::from(high), (low..=high).count());
    let label = |power| duration(10_f64.powf(power));
    let plot = draw_frame(panel, timeline, "Latency, logarithmic", range, powers, label)?;
    let legend = |place: i32| (WIDTH.cast_signed() - MARGIN - 40 * place, LINE_HEIGHT / 2);
    for (series, place) in LATENCIES.iter().zip([2, 1, 0]) {
        let logarithm = |ns: u64| (ns > 0).then(|| (ns as f64).log10());
        let values = Vec::from_iter(series.values(timeline).into_iter().map(logarithm));
        draw_line(&plot, timeline, &values, series.colour)?;
        draw_label(panel, series.name, legend(place), HPos::Right, series.colour)?;
    }
    // Failures are mostly too few to be seen as a rate.
    for (index, _) in timeline.points().iter().enumerate().filter(|(_, it)| it.errors > 0) {
        let at = (seconds(timeline, index as f64 + 0.5), f64::from(low));
        plot.draw(&Circle::new(at, 3, RED.filled()))?;
    }
    if timeline.points().iter().any(|point| point.errors > 0) {
        draw_label(panel, "\u{25cf} some requests failed", legend(4), HPos::Right, RED)?;
    }
    Ok(())
}

/// Draws one value for each interval. `None` interrupts the line.
fn draw_line(
    plot: &Plot<'_>,
    timeline: &Timeline,
    values: &[Option<f64>],
    colour: RGBColor,
) -> Drawn {
    let point = |(index, value): (usize, &Option<f64>)| {
        value.map(|value| (seconds(timeline, index as f64 + 0.5), value))
    };
    let points = Vec::from_iter(values.iter().enumerate().map(point));
    for piece in points.split(Option::is_none) {
        match Vec::from_iter(piece.iter().flatten().copied()).as_slice() {
            [] => {}
            [only] => plot.draw(&Circle::new(*only, 1, colour.filled()))?,
            path => plot.draw(&PathElement::new(path, colour.stroke_width(2)))?,
        }
    }
    Ok(())
}

/// Writes a note beside a time, on the side that has more space.
fn draw_note(plot: &Plot<'_>, note: &str, at: f64, row: i32, colour: RGBColor) -> Drawn {
    let (x, y) = (plot.map_coordinate(&(at, 0.0)).0 - LEFT, 4 + row * LINE_HEIGHT);
    let is_late = x > (WIDTH.cast_signed() - LEFT) / 2;
    let (x, side) = if is_late { (x - 5, HPos::Right) } else { (x + 5, HPos::Left) };
    draw_label(&plot.strip_coord_spec(), note, (x, y), side, colour)
}

fn draw_label(area: &Area<'_>, text: &str, at: (i32, i32), side: HPos, colour: RGBColor) -> Drawn {
    let style = FONT.into_font().color(&colour).pos(Pos::new(side, VPos::Top));
    area.draw_text(&printable(text), &style, at)
}

/// Replaces control characters, which XML forbids.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// A number in few characters: `250`, `2.5k`, `40k`, `1.2M`.
fn short(number: f64) -> String {
    let (scaled, unit) = match number {
        _ if number >= 1e6 => (number / 1e6, "M"),
        _ if number >= 1e3 => (number / 1e3, "k"),
        _ => (number, ""),
    };
    let digits = format!("{scaled:.2}");
    format!("{}{unit}", digits.trim_end_matches('0').trim_end_matches('.'))
}

fn duration(ns: f64) -> String {
    match ns {
        _ if ns >= 1e9 => format!("{} s", short(ns / 1e9)),
        _ if ns >= 1e6 => format!("{} ms", short(ns / 1e6)),
        _ if ns >= 1e3 => format!("{} \u{b5}s", short(ns / 1e3)),
        _ => format!("{} ns", short(ns)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline() -> Timeline {
        let mut timeline = Timeline::new(0, 100_000_000);
        for at in 0..10_u64 {
            let now_ns = at * 100_000_000 + 1;
            if (4..6).contains(&at) {
                timeline.failed(now_ns);
            } else {
                timeline.answered(now_ns, true, 90, 200_000);
                timeline.answered(now_ns, false, 10, 900_000 * (at + 1));
            }
        }
        timeline.mark(450_000_000, "leader <b> & \"co\"".to_owned());
        timeline.finish(1_000_000_000);
        timeline
    }

    /// Every element is closed in its order, and no text holds what XML takes for markup.
    fn check_xml(svg: &str) {
        let mut open = Vec::new();
        for piece in svg.split('<').skip(1) {
            let (tag, text) = piece.split_once('>').expect("a tag has its end");
            assert!(!text.contains('>'), "{text}");
            assert!(text.split('&').skip(1).all(|entity| entity.contains(';')), "{text}");
            assert_eq!(tag.matches('"').count() % 2, 0, "{tag}");
            if let Some(name) = tag.strip_prefix('/') {
                assert_eq!(open.pop(), Some(name));
            } else if !tag.ends_with('/') {
                open.push(tag.split_whitespace().next().expect("a name"));
            }
        }
        assert!(open.is_empty(), "{open:?}");
    }

    #[test]
    fn the_picture_is_xml_and_shows_everything() {
        let svg = render(&timeline(), "a < b", "50\u{1b}connections");
        check_xml(&svg);
        for words in [
            "a &lt; b",
            "50 connections",
            "leader &lt;b&gt; &amp; &quot;co&quot;",
            "Reads per second",
            "Writes per second",
            "Latency, logarithmic",
            "time (s)",
            "no reply for 0.2 s",
            "some requests failed",
            "p99",
        ] {
            assert!(svg.contains(words), "no {words} in {svg}");
        }
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
    }

    #[test]
    fn a_gap_marks_missing_replies() {
        let gap = 2..4;
        assert_eq!(gaps(&[9, 12, 0, 0, 11, 7, 0]).as_slice(), std::slice::from_ref(&gap));
        assert_eq!(gaps(&[0, 20, 20, 0]), [0..1, 3..4]);
        for without in [&[1, 0, 1, 0, 0, 2][..], &[0, 0], &[]] {
            assert!(gaps(without).is_empty(), "{without:?}");
        }
    }

    #[test]
    fn an_empty_timeline_is_rendered() {
        let svg = render(&Timeline::new(0, 1_000_000), "nothing", "");
        check_xml(&svg);
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
    }

    #[test]
    fn numbers_are_short() {
        for (number, text) in [(0.0, "0"), (0.25, "0.25"), (2500.0, "2.5k"), (1_200_000.0, "1.2M")]
        {
            assert_eq!(short(number), text);
        }
        assert_eq!((duration(1e4), duration(1e9)), ("10 \u{b5}s".to_owned(), "1 s".to_owned()));
    }
}
