//! Renders a timeline as SVG: read and write throughput in separate panels, and latency on a
//! logarithmic scale below. Periods without replies are shaded and labelled with their duration.

use std::fmt::{self, Display, Write as _};
use std::ops::Range;

use super::timeline::{Point, Timeline};

const WIDTH: f64 = 960.0;
const LEFT: f64 = 64.0;
const RIGHT: f64 = 932.0;

/// Where the first panel begins.
const TOP: f64 = 100.0;

/// The space for a heading between two panels.
const BETWEEN: f64 = 48.0;

/// Below the last panel: the times.
const BELOW: f64 = 56.0;

/// A period without replies counts as a gap only if this many were expected, because empty
/// intervals are normal at low rates.
const MISSED_MIN: f64 = 10.0;

const BLUE: &str = "#1f6feb";
const GREEN: &str = "#1a7f37";
const ORANGE: &str = "#bc4c00";
const RED: &str = "#cf222e";

const STYLE: &str = "\
text { font: 12px system-ui, 'Helvetica Neue', Arial, sans-serif; fill: #1f2328 } \
.title { font-size: 18px; font-weight: 600 } \
.heading { font-size: 13px; font-weight: 600 } \
.quiet { fill: #59636e } \
.grid { stroke: #e4e8ec; stroke-width: 1 } \
.line { fill: none; stroke-width: 1.8; stroke-linejoin: round; stroke-linecap: round } \
.area { stroke: none; fill-opacity: 0.1 } \
.gap { fill: #cf222e; fill-opacity: 0.09 } \
.lost { fill: #a40e26; font-weight: 600; paint-order: stroke; stroke: #ffffff; stroke-width: 4px } \
.happened { fill: #6639ba; paint-order: stroke; stroke: #ffffff; stroke-width: 4px } \
.mark { stroke: #8250df; stroke-width: 1.2; stroke-dasharray: 4 3 }";

#[derive(Clone, Copy)]
struct Panel {
    top: f64,
    bottom: f64,
}

impl Panel {
    /// The height of a share of the panel, from its bottom.
    fn y(&self, share: f64) -> f64 {
        self.bottom - share * (self.bottom - self.top)
    }

    /// The next one, `height` pixels high.
    fn below(&self, height: f64) -> Panel {
        let top = self.bottom + BETWEEN;
        Panel { top, bottom: top + height }
    }
}

/// One line of a panel.
struct Series<'a> {
    name: &'a str,
    colour: &'a str,
    /// Where each point is, as a share of the panel; `None` interrupts the line.
    shares: Vec<Option<f64>>,
}

/// Requests of one kind.
struct Kind {
    heading: &'static str,
    colour: &'static str,
    count: fn(&Point) -> u64,
}

impl Kind {
    /// How many there were in each interval.
    fn counts(&self, timeline: &Timeline) -> Vec<u64> {
        timeline.points().iter().map(self.count).collect()
    }
}

const READS: Kind = Kind { heading: "Reads per second", colour: BLUE, count: |point| point.reads };
const WRITES: Kind =
    Kind { heading: "Writes per second", colour: GREEN, count: |point| point.writes };

/// The picture of `timeline` as an SVG document.
pub(crate) fn render(timeline: &Timeline, title: &str, subtitle: &str) -> String {
    let mut svg = String::new();
    write_picture(&mut svg, timeline, title, subtitle).expect("writing to a String cannot fail");
    svg
}

fn write_picture(
    svg: &mut String,
    timeline: &Timeline,
    title: &str,
    subtitle: &str,
) -> fmt::Result {
    let is_seen = |kind: &Kind| timeline.points().iter().any(|point| (kind.count)(point) > 0);
    let mut kinds = vec![READS, WRITES];
    if kinds.iter().any(is_seen) {
        kinds.retain(is_seen);
    }
    let high = if kinds.len() == 1 { 220.0 } else { 150.0 };
    let first = Panel { top: TOP, bottom: TOP + high };
    let mut panels = vec![first];
    for _ in 1..kinds.len() {
        panels.push(panels[panels.len() - 1].below(high));
    }
    let last = panels[panels.len() - 1];
    let latency = last.below(180.0);
    let height = latency.bottom + BELOW;
    writeln!(
        svg,
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         width=\"{WIDTH}\" height=\"{height}\" role=\"img\">\n\
         <title>{}</title>\n<style>{STYLE}</style>\n\
         <rect width=\"{WIDTH}\" height=\"{height}\" fill=\"#ffffff\"/>",
        Escaped(title),
    )?;
    write_text(svg, LEFT, 32.0, "start", "title", title)?;
    write_text(svg, LEFT, 53.0, "start", "quiet", subtitle)?;
    let time = TimeAxis::new(timeline);
    for (kind, panel) in kinds.iter().zip(&panels) {
        write_throughput(svg, timeline, &time, *panel, kind)?;
    }
    write_failures(svg, timeline, &time, last)?;
    write_latency(svg, timeline, &time, latency)?;
    write_marks(svg, timeline, &time, &[&panels[..], &[latency]].concat())?;
    for (kind, panel) in kinds.iter().zip(&panels) {
        write_gap_lengths(svg, timeline, &time, *panel, kind)?;
    }
    write_text(svg, (LEFT + RIGHT) / 2.0, latency.bottom + 40.0, "middle", "", "time (s)")?;
    writeln!(svg, "</svg>")
}

/// Seconds from left to right.
struct TimeAxis {
    interval_s: f64,
    end_s: f64,
}

impl TimeAxis {
    fn new(timeline: &Timeline) -> TimeAxis {
        let interval_s = timeline.interval_ns() as f64 / 1e9;
        let last_mark = timeline.marks().last().map_or(0.0, |mark| mark.at_ns as f64 / 1e9);
        let end_s = (interval_s * timeline.points().len().max(1) as f64).max(last_mark);
        TimeAxis { interval_s, end_s }
    }

    fn x(&self, seconds: f64) -> f64 {
        LEFT + seconds / self.end_s * (RIGHT - LEFT)
    }

    /// From the start of the first interval to the end of the last.
    fn span(&self, intervals: &Range<usize>) -> (f64, f64) {
        let edge = |index: usize| self.x(index as f64 * self.interval_s);
        (edge(intervals.start), edge(intervals.end))
    }

    /// The middle of an interval.
    fn x_of(&self, index: usize) -> f64 {
        self.x((index as f64 + 0.5) * self.interval_s)
    }

    fn write(&self, svg: &mut String, panel: Panel, has_labels: bool) -> fmt::Result {
        let step = round_step(self.end_s / 10.0);
        let mut tick = 0.0;
        while tick <= self.end_s * 1.0001 {
            let x = self.x(tick);
            write_grid(svg, (x, panel.top), (x, panel.bottom))?;
            if has_labels {
                let label = short(tick);
                write_text(svg, x, panel.bottom + 18.0, "middle", "quiet", &label)?;
            }
            tick += step;
        }
        Ok(())
    }
}

fn write_throughput(
    svg: &mut String,
    timeline: &Timeline,
    time: &TimeAxis,
    panel: Panel,
    kind: &Kind,
) -> fmt::Result {
    let counts = kind.counts(timeline);
    let rate = |count: u64| timeline.per_second(count);
    let highest = rate(counts.iter().copied().max().unwrap_or(0)).max(1.0);
    let step = round_step(highest / 4.0);
    let top = (highest / step).ceil() * step;
    time.write(svg, panel, false)?;
    let mut tick = 0.0;
    while tick <= top * 1.0001 {
        write_level(svg, panel.y(tick / top), &short(tick))?;
        tick += step;
    }
    write_text(svg, LEFT, panel.top - 12.0, "start", "heading", kind.heading)?;
    let mut shares: Vec<_> = counts.iter().map(|count| Some(rate(*count) / top)).collect();
    let gaps = gaps(&counts);
    for gap in &gaps {
        shares[gap.clone()].fill(None);
    }
    write_line(
        svg,
        panel,
        time,
        &Series { name: kind.heading, colour: kind.colour, shares },
        true,
    )?;
    gaps.iter().try_for_each(|gap| write_gap(svg, time, panel, gap))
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

fn write_gap(svg: &mut String, time: &TimeAxis, panel: Panel, gap: &Range<usize>) -> fmt::Result {
    let (start, end) = time.span(gap);
    let (width, height) = (end - start, panel.bottom - panel.top);
    writeln!(
        svg,
        "<rect class=\"gap\" x=\"{start:.1}\" y=\"{:.1}\" width=\"{width:.1}\" \
         height=\"{height:.1}\"/>",
        panel.top
    )
}

/// Labels each gap with its duration. Drawn last, since a leader change's line often overlaps.
fn write_gap_lengths(
    svg: &mut String,
    timeline: &Timeline,
    time: &TimeAxis,
    panel: Panel,
    kind: &Kind,
) -> fmt::Result {
    for gap in gaps(&kind.counts(timeline)) {
        let (start, end) = time.span(&gap);
        // Near an edge, a centred label would be cut off.
        let (x, anchor) = match (start + end) / 2.0 {
            x if x < LEFT + 80.0 => (start + 4.0, "start"),
            x if x > RIGHT - 80.0 => (end - 4.0, "end"),
            x => (x, "middle"),
        };
        let words = format!("no reply for {} s", short(gap.len() as f64 * time.interval_s));
        write_text(svg, x, panel.y(0.3), anchor, "lost", &words)?;
    }
    Ok(())
}

/// A dot for every interval in which something failed: too few, mostly, to be seen as a rate.
fn write_failures(
    svg: &mut String,
    timeline: &Timeline,
    time: &TimeAxis,
    panel: Panel,
) -> fmt::Result {
    let dot = |svg: &mut String, x: f64, y: f64| {
        writeln!(svg, "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3.5\" fill=\"{RED}\"/>")
    };
    let points = timeline.points().iter().enumerate();
    let mut failures = points.filter(|(_, point)| point.errors > 0).peekable();
    if failures.peek().is_some() {
        dot(svg, RIGHT - 134.0, panel.top - 16.0)?;
        write_text(svg, RIGHT, panel.top - 12.0, "end", "", "some requests failed")?;
    }
    failures.try_for_each(|(index, _)| dot(svg, time.x_of(index), panel.bottom))
}

fn write_latency(
    svg: &mut String,
    timeline: &Timeline,
    time: &TimeAxis,
    panel: Panel,
) -> fmt::Result {
    let points = timeline.points();
    let of = |get: fn(&Point) -> u64| points.iter().map(get).filter(|ns| *ns > 0);
    let lowest = of(|point| point.p50_ns).min().unwrap_or(1_000);
    let highest = of(|point| point.max_ns).max().unwrap_or(1_000_000);
    // Whole powers of ten, at least one.
    let low = (lowest as f64).log10().floor();
    let high = (highest as f64).log10().ceil().max(low + 1.0);
    let share = |ns: u64| (ns > 0).then(|| ((ns as f64).log10() - low) / (high - low));
    time.write(svg, panel, true)?;
    let mut power = low;
    while power <= high {
        write_level(svg, panel.y((power - low) / (high - low)), &duration(10_f64.powf(power)))?;
        power += 1.0;
    }
    write_text(svg, LEFT, panel.top - 12.0, "start", "heading", "Latency, logarithmic")?;
    let series = |name, colour, get: fn(&Point) -> u64| Series {
        name,
        colour,
        shares: points.iter().map(|point| share(get(point))).collect(),
    };
    let all = [
        series("p50", BLUE, |point| point.p50_ns),
        series("p99", ORANGE, |point| point.p99_ns),
        series("max", RED, |point| point.max_ns),
    ];
    all.iter().try_for_each(|series| write_line(svg, panel, time, series, false))?;
    write_legend(svg, panel, &all)
}

/// The line of a panel, and with `is_filled` the area below it.
fn write_line(
    svg: &mut String,
    panel: Panel,
    time: &TimeAxis,
    series: &Series<'_>,
    is_filled: bool,
) -> fmt::Result {
    let (colour, bottom) = (series.colour, panel.bottom);
    let points: Vec<_> = series.shares.iter().enumerate().collect();
    for piece in points.chunk_by(|(_, one), (_, next)| one.is_some() == next.is_some()) {
        let points = piece.iter().filter_map(|(index, share)| {
            Some(format!("{:.1} {:.1}", time.x_of(*index), panel.y((**share)?)))
        });
        let points: Vec<String> = points.collect();
        if points.is_empty() {
            continue;
        }
        let path = points.join("L");
        if is_filled {
            let (start, end) = (time.x_of(piece[0].0), time.x_of(piece[piece.len() - 1].0));
            writeln!(
                svg,
                "<path class=\"area\" fill=\"{colour}\" \
                 d=\"M{start:.1} {bottom:.1}L{path}L{end:.1} {bottom:.1}Z\"/>"
            )?;
        }
        // A single point between two gaps is a dot.
        let dot = if points.len() == 1 { "h0.1" } else { "" };
        writeln!(svg, "<path class=\"line\" stroke=\"{colour}\" d=\"M{path}{dot}\"/>")?;
    }
    Ok(())
}

/// Above the right end of a panel: what its lines are.
fn write_legend(svg: &mut String, panel: Panel, all: &[Series<'_>]) -> fmt::Result {
    let mut x = RIGHT - 60.0 * all.len() as f64 + 12.0;
    let y = panel.top - 12.0;
    for Series { name, colour, .. } in all {
        let (end, middle) = (x + 16.0, y - 4.0);
        writeln!(
            svg,
            "<path class=\"line\" stroke=\"{colour}\" \
             d=\"M{x:.1} {middle:.1}L{end:.1} {middle:.1}\"/>"
        )?;
        write_text(svg, x + 22.0, y, "start", "", name)?;
        x += 60.0;
    }
    Ok(())
}

/// Draws each event as a line across all panels. Labels are staggered so that they stay readable.
fn write_marks(
    svg: &mut String,
    timeline: &Timeline,
    time: &TimeAxis,
    panels: &[Panel],
) -> fmt::Result {
    for (number, mark) in timeline.marks().iter().enumerate() {
        let x = time.x(mark.at_ns as f64 / 1e9);
        for panel in panels {
            writeln!(
                svg,
                "<path class=\"mark\" d=\"M{x:.1} {}L{x:.1} {}\"/>",
                panel.top, panel.bottom
            )?;
        }
        let (anchor, beside) =
            if x > (LEFT + RIGHT) / 2.0 { ("end", -5.0) } else { ("start", 5.0) };
        let y = TOP + 14.0 + 15.0 * (number % 4) as f64;
        write_text(svg, x + beside, y, anchor, "happened", &mark.words)?;
    }
    Ok(())
}

fn write_grid(svg: &mut String, from: (f64, f64), to: (f64, f64)) -> fmt::Result {
    let ((x1, y1), (x2, y2)) = (from, to);
    writeln!(svg, "<path class=\"grid\" d=\"M{x1:.1} {y1:.1}L{x2:.1} {y2:.1}\"/>")
}

/// A line across a panel, with its value at the left.
fn write_level(svg: &mut String, y: f64, label: &str) -> fmt::Result {
    write_grid(svg, (LEFT, y), (RIGHT, y))?;
    write_text(svg, LEFT - 8.0, y + 4.0, "end", "quiet", label)
}

fn write_text(
    svg: &mut String,
    x: f64,
    y: f64,
    anchor: &str,
    class: &str,
    text: &str,
) -> fmt::Result {
    let text = Escaped(text);
    writeln!(
        svg,
        "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" class=\"{class}\">{text}</text>"
    )
}

/// 1, 2 or 5 times a power of ten, and not less than `least`.
fn round_step(least: f64) -> f64 {
    let power = 10_f64.powf(least.log10().floor());
    let factor = [1.0, 2.0, 5.0, 10.0].into_iter().find(|factor| factor * power >= least * 0.9999);
    factor.unwrap_or(10.0) * power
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

/// XML-escaped text. Control characters, which XML forbids, become spaces.
struct Escaped<'a>(&'a str);

impl Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|character| match character {
            '&' => f.write_str("&amp;"),
            '<' => f.write_str("&lt;"),
            '>' => f.write_str("&gt;"),
            '"' => f.write_str("&quot;"),
            character if character.is_control() => f.write_char(' '),
            character => f.write_char(character),
        })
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
        let svg = render(&timeline(), "a < b", "50 connections");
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
            ">p99<",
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
    fn ticks_are_round_and_numbers_are_short() {
        for (least, step) in [(0.9, 1.0), (1.0, 1.0), (1.1, 2.0), (230.0, 500.0), (0.03, 0.05)] {
            assert!((round_step(least) - step).abs() < 1e-9, "{least}");
        }
        for (number, text) in [(0.0, "0"), (0.25, "0.25"), (2500.0, "2.5k"), (1_200_000.0, "1.2M")]
        {
            assert_eq!(short(number), text);
        }
        assert_eq!((duration(1e4), duration(1e9)), ("10 \u{b5}s".to_owned(), "1 s".to_owned()));
    }
}
