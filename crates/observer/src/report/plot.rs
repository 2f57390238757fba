//! A minimal SVG plotting library: scales, axes, and marks in data units. Colours come from the page's style
//! sheet, by class.

/// The left, right and bottom margins for labels, in pixels.
const MARGINS: (f64, f64, f64) = (54.0, 22.0, 44.0);

/// The outer size of a plot and its top margin, in pixels.
#[derive(Debug, Clone, Copy)]
pub(super) struct PlotSize {
    pub(super) width: f64,
    pub(super) height: f64,
    pub(super) top: f64,
}

/// An axis: its range in data units, its scale, and the format of its labels.
#[derive(Debug, Clone)]
pub(super) struct Axis {
    pub(super) from: f64,
    pub(super) to: f64,
    pub(super) logarithmic: bool,
    pub(super) title: &'static str,
    pub(super) label: fn(f64) -> String,
}

impl Axis {
    /// Maps a value to its position along the axis, clamped to the range from 0 to 1.
    fn position(&self, value: f64) -> f64 {
        let position = if self.logarithmic {
            let from = libm::log10(self.from);
            let to = libm::log10(self.to);
            (libm::log10(value.max(self.from)) - from) / (to - from)
        } else {
            (value - self.from) / (self.to - self.from)
        };
        position.clamp(0.0, 1.0)
    }

    /// Returns at most about `count` round tick values.
    pub(super) fn ticks(&self, count: f64) -> Vec<f64> {
        if self.logarithmic {
            return self.logarithmic_ticks(count);
        }
        let step = round_step((self.to - self.from) / count.max(1.0));
        let first = libm::ceil(self.from / step - 1e-9);
        let ticks = (0..MAX_TICKS).map(|index| (first + f64::from(index)) * step);
        ticks.take_while(|tick| *tick <= self.to + step * 1e-6).collect()
    }

    fn logarithmic_ticks(&self, count: f64) -> Vec<f64> {
        let decades = libm::log10(self.to / self.from);
        let every = libm::ceil(decades / count.max(1.0)).max(1.0);
        let steps: &[f64] = if decades * 3.0 <= count { &[1.0, 2.0, 5.0] } else { &[1.0] };
        let first = libm::floor(libm::log10(self.from));
        let powers = (0..MAX_TICKS).map(|index| libm::pow(10.0, first + f64::from(index) * every));
        let ticks = powers.flat_map(|power| steps.iter().map(move |step| step * power));
        let on_axis = |tick: &f64| *tick >= self.from * 0.999 && *tick <= self.to * 1.001;
        ticks.take_while(|tick| *tick <= self.to * 1.001).filter(on_axis).collect()
    }
}

/// The maximum number of ticks on an axis.
const MAX_TICKS: u32 = 40;

/// Returns the smallest value of the form 1, 2 or 5 times a power of ten that is not below `least`.
pub(super) fn round_step(least: f64) -> f64 {
    let power = libm::pow(10.0, libm::floor(libm::log10(least)));
    let steps = [1.0, 2.0, 5.0].map(|step| step * power);
    steps.into_iter().find(|step| *step >= least * 0.999_999).unwrap_or(10.0 * power)
}

/// An SVG plot under construction.
#[derive(Debug)]
pub(super) struct Plot {
    size: PlotSize,
    x: Axis,
    y: Axis,
    marks: String,
}

impl Plot {
    pub(super) fn new(size: PlotSize, x: Axis, y: Axis) -> Self {
        Self { size, x, y, marks: String::new() }
    }

    pub(super) fn x(&self, value: f64) -> f64 {
        let (left, right, _) = MARGINS;
        left + self.x.position(value) * (self.size.width - left - right)
    }

    pub(super) fn y(&self, value: f64) -> f64 {
        let (_, _, bottom) = MARGINS;
        let height = self.size.height - self.size.top - bottom;
        self.size.top + (1.0 - self.y.position(value)) * height
    }

    /// Draws a line through points in data units.
    pub(super) fn line(&mut self, points: &[(f64, f64)], class: &str) {
        let path = self.path(points);
        self.marks += &format!("<polyline class=\"{class}\" points=\"{path}\"/>\n");
    }

    pub(super) fn dot(&mut self, (x, y): (f64, f64), class: &str) {
        self.marks +=
            &format!("<circle class=\"{class}\" cx=\"{:.1}\" cy=\"{:.1}\" r=\"3\"/>\n", self.x(x), self.y(y));
    }

    /// Draws text at a position in pixels, centred unless `class` says otherwise. The caller must escape
    /// untrusted text.
    pub(super) fn text(&mut self, (x, y): (f64, f64), class: &str, text: &str) {
        self.marks += &format!("<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{text}</text>\n");
    }

    /// Returns the finished SVG: the grid at the back, then the marks, then the axes. `class` selects the
    /// page widths at which it is shown.
    pub(super) fn finish(self, class: &str, description: &str) -> String {
        let PlotSize { width, height, .. } = self.size;
        format!(
            "<svg class=\"{class}\" viewBox=\"0 0 {width} {height}\" role=\"img\" aria-label=\"{description}\">\n\
             {}{}{}</svg>\n",
            self.grid(),
            self.marks,
            self.titles(),
        )
    }

    fn path(&self, points: &[(f64, f64)]) -> String {
        let coordinates = points.iter().map(|&(x, y)| format!("{:.1},{:.1}", self.x(x), self.y(y)));
        coordinates.collect::<Vec<_>>().join(" ")
    }

    fn grid(&self) -> String {
        let mut grid = String::new();
        let left = self.x(self.x.from);
        let right = self.x(self.x.to);
        let top = self.size.top;
        let baseline = self.y(self.y.from);
        for tick in self.y.ticks((baseline - top) / 38.0) {
            let y = self.y(tick);
            let label = (self.y.label)(tick);
            if label.is_empty() {
                continue;
            }
            grid += &format!("<path class=\"grid\" d=\"M{left:.1} {y:.1}H{right:.1}\"/>\n");
            grid += &format!(
                "<text class=\"tick end\" x=\"{:.1}\" y=\"{:.1}\">{label}</text>\n",
                left - 7.0,
                y + 4.0
            );
        }
        for tick in self.x.ticks((right - left) / 62.0) {
            let x = self.x(tick);
            let label = (self.x.label)(tick);
            grid += &format!("<path class=\"axis\" d=\"M{x:.1} {baseline:.1}v4\"/>\n");
            grid +=
                &format!("<text class=\"tick\" x=\"{x:.1}\" y=\"{:.1}\">{label}</text>\n", baseline + 17.0);
        }
        grid
    }

    fn titles(&self) -> String {
        let left = self.x(self.x.from);
        let right = self.x(self.x.to);
        let top = self.size.top;
        let baseline = self.y(self.y.from);
        let middle = f64::midpoint(top, baseline);
        format!(
            "<path class=\"axis\" d=\"M{left:.1} {baseline:.1}H{right:.1}\"/>\n\
             <text class=\"title\" x=\"{:.1}\" y=\"{:.1}\">{}</text>\n\
             <text class=\"title\" transform=\"translate(12 {middle:.1}) rotate(-90)\">{}</text>\n",
            f64::midpoint(left, right),
            baseline + 36.0,
            self.x.title,
            self.y.title,
        )
    }
}
