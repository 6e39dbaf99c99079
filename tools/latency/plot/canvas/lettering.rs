//! Draws text into a bitmap, with the font in this program.

use ab_glyph_rasterizer::{Point, Rasterizer, point};
use plotters_backend::text_anchor::{HPos, VPos};
use plotters_backend::{BackendColor, BackendCoord, BackendStyle, BackendTextStyle, DrawingBackend, DrawingErrorKind};
use skrifa::instance::{LocationRef, Size};
use skrifa::outline::OutlinePen;
use skrifa::{FontRef, MetadataProvider as _};

/// The size of a style is the height of a line. This share of it is the font's em.
const EM_PER_SIZE: f32 = 0.89;
/// The height of capitals, in ems. Text is aligned by them.
const CAPITAL_EMS: f32 = 0.7;

/// A backend that draws text itself, and leaves all else to `DB`.
pub struct Lettered<DB>(pub DB);

type Drawn<DB> = Result<(), DrawingErrorKind<<DB as DrawingBackend>::ErrorType>>;

impl<DB: DrawingBackend> DrawingBackend for Lettered<DB> {
    type ErrorType = DB::ErrorType;

    fn get_size(&self) -> (u32, u32) {
        self.0.get_size()
    }

    fn ensure_prepared(&mut self) -> Drawn<DB> {
        self.0.ensure_prepared()
    }

    fn present(&mut self) -> Drawn<DB> {
        self.0.present()
    }

    fn draw_pixel(&mut self, at: BackendCoord, color: BackendColor) -> Drawn<DB> {
        self.0.draw_pixel(at, color)
    }

    fn draw_rect<S: BackendStyle>(&mut self, from: BackendCoord, to: BackendCoord, style: &S, fill: bool) -> Drawn<DB> {
        self.0.draw_rect(from, to, style, fill)
    }

    fn draw_text<S: BackendTextStyle>(&mut self, text: &str, style: &S, (left, top): BackendCoord) -> Drawn<DB> {
        let font = FontRef::new(epaint_default_fonts::UBUNTU_LIGHT).expect("the built-in font is valid");
        let em = style.size() as f32 * EM_PER_SIZE;
        let size = Size::new(em);
        let location = LocationRef::default();
        let characters = font.charmap();
        let metrics = font.glyph_metrics(size, location);
        let glyphs = text.chars().map(|character| characters.map(character).unwrap_or_default());
        let glyphs: Vec<_> = glyphs.map(|glyph| (glyph, metrics.advance_width(glyph).unwrap_or(0.0))).collect();
        let width: f32 = glyphs.iter().map(|(_, advance)| advance).sum();

        // With room for parts of letters that reach beyond the line.
        let origin = point(em.ceil(), (2.0 * em).ceil());
        let mut pen = Pen::new(Rasterizer::new((width + 2.0 * origin.x) as usize, (3.0 * em) as usize), origin);
        let outlines = font.outline_glyphs();
        for (glyph, advance) in glyphs {
            if let Some(outline) = outlines.get(glyph) {
                outline.draw((size, location), &mut pen).expect("the built-in font is valid");
            }
            pen.origin.x += advance;
        }

        let shift_x = match style.anchor().h_pos {
            HPos::Left => 0.0,
            HPos::Center => -width / 2.0,
            HPos::Right => -width,
        };
        let shift_y = match style.anchor().v_pos {
            VPos::Top => CAPITAL_EMS * em,
            VPos::Center => CAPITAL_EMS * em / 2.0,
            VPos::Bottom => 0.0,
        };
        let shift_x = (shift_x - origin.x).round() as i32;
        let shift_y = (shift_y - origin.y).round() as i32;
        let color = style.color();
        let transform = style.transform();
        let mut result = Ok(());
        pen.rasterizer.for_each_pixel_2d(|x, y, coverage| {
            if coverage > 0.0 && result.is_ok() {
                let (x, y) = transform.transform(x as i32 + shift_x, y as i32 + shift_y);
                let alpha = color.alpha * f64::from(coverage.min(1.0));
                result = self.0.draw_pixel((left + x, top + y), BackendColor { alpha, ..color });
            }
        });
        result
    }
}

/// Passes outlines to a rasterizer.
struct Pen {
    rasterizer: Rasterizer,
    /// The start of the current letter on the baseline.
    origin: Point,
    /// The first and the last point of the current contour.
    first: Point,
    last: Point,
}

impl Pen {
    fn new(rasterizer: Rasterizer, origin: Point) -> Pen {
        Pen { rasterizer, origin, first: origin, last: origin }
    }

    /// In a font, y grows upwards.
    fn at(&self, x: f32, y: f32) -> Point {
        point(self.origin.x + x, self.origin.y - y)
    }
}

impl OutlinePen for Pen {
    fn move_to(&mut self, x: f32, y: f32) {
        self.first = self.at(x, y);
        self.last = self.first;
    }

    fn line_to(&mut self, x: f32, y: f32) {
        self.rasterizer.draw_line(self.last, self.at(x, y));
        self.last = self.at(x, y);
    }

    fn quad_to(&mut self, cx: f32, cy: f32, x: f32, y: f32) {
        self.rasterizer.draw_quad(self.last, self.at(cx, cy), self.at(x, y));
        self.last = self.at(x, y);
    }

    fn curve_to(&mut self, cx0: f32, cy0: f32, cx1: f32, cy1: f32, x: f32, y: f32) {
        self.rasterizer.draw_cubic(self.last, self.at(cx0, cy0), self.at(cx1, cy1), self.at(x, y));
        self.last = self.at(x, y);
    }

    fn close(&mut self) {
        self.rasterizer.draw_line(self.last, self.first);
    }
}

#[cfg(test)]
mod tests {
    use plotters::prelude::*;
    use plotters::style::text_anchor::Pos;

    use super::*;

    #[test]
    fn text_is_centred_at_its_anchor() {
        let mut pixels = vec![255; 100 * 100 * 3];
        let style = ("sans-serif", 30).into_font().color(&BLACK).pos(Pos::new(HPos::Center, VPos::Center));
        Lettered(BitMapBackend::with_buffer(&mut pixels, (100, 100))).draw_text("HH", &style, (50, 50)).unwrap();
        let dark: Vec<usize> = (0..100 * 100).filter(|at| pixels[3 * at] < 128).collect();
        for coordinate in [|at: &usize| at % 100, |at: &usize| at / 100] {
            let low = dark.iter().map(coordinate).min().unwrap();
            let high = dark.iter().map(coordinate).max().unwrap();
            assert!(high - low > 15 && (low + high).abs_diff(100) <= 2, "{low} to {high}");
        }
    }
}
