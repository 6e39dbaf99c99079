//! The common frame of all pictures: size, fonts, colours, heading and legend, in two file formats.

use std::fs::{self, File};
use std::io::BufWriter;
use std::ops::Range;
use std::path::Path;

use plotters::coord::Shift;
use plotters::coord::ranged1d::{KeyPointHint, NoDefaultFormatting, Ranged, ValueFormatter};
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use self::lettering::Lettered;

mod lettering;

/// Width and height in abstract units, chosen for the width of a README.
const SIZE: (u32, u32) = (960, 540);
/// Pixels per unit in a PNG, so that it is sharp on high-resolution screens.
const PNG_SCALE: u32 = 2;
/// The font family. A PNG contains the font of this program, and an SVG uses that of the viewer.
const FONT: &str = "sans-serif";
/// Colours for any kind of colour vision (Okabe and Ito), in the order of the results.
const COLOURS: [RGBColor; 8] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    RGBColor(0, 0, 0),
    RGBColor(120, 120, 120),
];
const TEXT: RGBColor = RGBColor(40, 40, 40);
const GRID: RGBColor = RGBColor(222, 222, 222);

/// The result of drawing with a backend.
pub type Drawn<DB> = Result<(), DrawingAreaErrorKind<<DB as DrawingBackend>::ErrorType>>;

/// The content of a frame.
pub trait Picture {
    /// Draws the content on the whole area.
    fn draw<DB: DrawingBackend>(&self, area: &DrawingArea<DB, Shift>, look: Scale) -> Drawn<DB>;
}

/// The frame of a picture.
pub struct Frame {
    pub title: String,
    /// The lines of the legend below the heading.
    pub legend: Vec<Entry>,
}

pub struct Entry {
    /// The colour's number, or `None` for an entry about the kinds of lines.
    pub colour: Option<usize>,
    pub text: String,
}

/// The scale of a drawing.
#[derive(Clone, Copy)]
pub struct Scale {
    scale: u32,
}

impl Scale {
    /// Converts a length from units to pixels.
    pub fn px(self, length: u32) -> u32 {
        length * self.scale
    }

    pub fn text(self) -> TextStyle<'static> {
        self.sized(14)
    }

    fn sized(self, size: u32) -> TextStyle<'static> {
        (FONT, self.px(size)).into_font().color(&TEXT)
    }

    pub fn grid(self) -> ShapeStyle {
        GRID.stroke_width(self.scale)
    }

    pub fn axis(self) -> ShapeStyle {
        TEXT.stroke_width(self.scale)
    }

    /// The style for data. `colour` is the colour's number, and the width is in half units.
    pub fn line(self, colour: usize, opacity: f64, half_units: u32) -> ShapeStyle {
        self::colour(colour).mix(opacity).stroke_width((half_units * self.scale).div_ceil(2))
    }
}

/// The colour for the results with this number.
pub fn colour(number: usize) -> RGBColor {
    COLOURS[number % COLOURS.len()]
}

/// Draws a picture into a PNG or SVG file, as the extension says.
pub fn save(file: &Path, frame: &Frame, picture: &impl Picture) -> Result<(), String> {
    let at = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
    if file.extension().is_some_and(|extension| extension == "png") {
        let width = SIZE.0 * PNG_SCALE;
        let height = SIZE.1 * PNG_SCALE;
        let mut pixels = vec![255; (width * height * 3) as usize];
        let backend = Lettered(BitMapBackend::with_buffer(&mut pixels, (width, height)));
        draw(backend, frame, picture, Scale { scale: PNG_SCALE }).map_err(|error| at(&error))?;
        write_png(file, &pixels, width, height).map_err(|error| at(&error))
    } else {
        let mut text = String::new();
        let backend = SVGBackend::with_string(&mut text, SIZE);
        draw(backend, frame, picture, Scale { scale: 1 }).map_err(|error| at(&error))?;
        fs::write(file, text).map_err(|error| at(&error))
    }
}

fn write_png(file: &Path, pixels: &[u8], width: u32, height: u32) -> Result<(), png::EncodingError> {
    let mut encoder = png::Encoder::new(BufWriter::new(File::create(file)?), width, height);
    encoder.set_color(png::ColorType::Rgb);
    encoder.set_depth(png::BitDepth::Eight);
    encoder.set_compression(png::Compression::High);
    encoder.write_header()?.write_image_data(pixels)
}

fn draw<DB: DrawingBackend>(backend: DB, frame: &Frame, picture: &impl Picture, look: Scale) -> Drawn<DB> {
    let root = backend.into_drawing_area();
    root.fill(&WHITE)?;
    let root = root.margin(look.px(10), look.px(8), look.px(14), look.px(18));
    let (head, body) = root.split_vertically(look.px(30 + 20 * frame.legend.len() as u32));
    head.draw(&Text::new(frame.title.clone(), (0, 0), look.sized(19)))?;
    for (row, entry) in (0..).zip(&frame.legend) {
        let y = look.px(38 + 20 * row) as i32;
        let mut x = 0;
        if let Some(number) = entry.colour {
            x = look.px(30) as i32;
            let style = colour(number).stroke_width(look.px(4));
            head.draw(&PathElement::new([(0, y), (look.px(22) as i32, y)], style))?;
        }
        let style = look.text().pos(Pos::new(HPos::Left, VPos::Center));
        head.draw(&Text::new(entry.text.clone(), (x, y), style))?;
    }
    picture.draw(&body, look)?;
    root.present()
}

/// A logarithmic axis within 1 µs and several minutes, with marks that do not overlap.
#[derive(Clone)]
pub struct LatencyAxis {
    /// Logarithms of the ends.
    log: Range<f64>,
    marks: Vec<f64>,
}

impl LatencyAxis {
    /// An axis for all these latencies in microseconds. Ignores 0.
    pub fn around(latencies: impl IntoIterator<Item = f64>) -> LatencyAxis {
        let range = latencies.into_iter().filter(|&us| us > 0.0);
        let (low, high) = range.fold((f64::MAX, f64::MIN), |(low, high), us| (low.min(us), high.max(us)));
        let (low, high) = if low > high { (1.0, 10.0) } else { (low, high) };
        let log = (low / 1.3).log10()..(high * 1.3).log10();
        let steps: &[f64] = if log.end - log.start < 2.5 { &[1.0, 2.0, 5.0] } else { &[1.0] };
        let decades = log.start.floor() as i32..=log.end.ceil() as i32;
        let marks = decades.flat_map(|decade| steps.iter().map(move |step| step * 10f64.powi(decade)));
        let marks = marks.filter(|mark| log.contains(&mark.log10())).collect();
        LatencyAxis { log, marks }
    }

    /// The ends in microseconds.
    pub fn ends(&self) -> Range<f64> {
        10f64.powf(self.log.start)..10f64.powf(self.log.end)
    }
}

impl Ranged for LatencyAxis {
    type ValueType = f64;
    type FormatOption = NoDefaultFormatting;

    fn map(&self, value: &f64, limit: (i32, i32)) -> i32 {
        let share = (value.max(1e-3).log10() - self.log.start) / (self.log.end - self.log.start);
        limit.0 + (share.clamp(0.0, 1.0) * f64::from(limit.1 - limit.0)).round() as i32
    }

    fn key_points<Hint: KeyPointHint>(&self, _: Hint) -> Vec<f64> {
        self.marks.clone()
    }

    fn range(&self) -> Range<f64> {
        self.ends()
    }
}

impl ValueFormatter<f64> for LatencyAxis {
    fn format_ext(&self, value: &f64) -> String {
        super::with_unit(*value)
    }
}
