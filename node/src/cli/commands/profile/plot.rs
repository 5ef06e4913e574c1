//! Draws the measurements and both fits of each workload as SVG.

use std::path::Path;

use godwit_protocol::MilliCpu;
use plotters::prelude::*;

use super::fit::Fits;

const PANEL: (u32, u32) = (720, 360);
const KEPT: RGBColor = RGBColor(31, 119, 180);
const OTHER: RGBColor = RGBColor(170, 170, 170);

/// Writes one panel for each workload.
pub fn plot(file: &Path, workloads: &[Fits]) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let root = SVGBackend::new(file, (PANEL.0, PANEL.1 * u32::try_from(workloads.len())?)).into_drawing_area();
    root.fill(&WHITE)?;
    for (panel, Fits { kept, other }) in root.split_evenly((workloads.len(), 1)).iter().zip(workloads) {
        let (least, most) = (kept.model.min_cpu_m.0, kept.model.max_cpu_m.0);
        let cores = |cpu: u32| f64::from(cpu) / 1e3;
        let top = kept.model.points.iter().map(|point| point.delay_ms).fold(0.0, f64::max) * 1.15;
        let mut chart = ChartBuilder::on(panel)
            .caption(kept.model.name.as_str(), ("sans-serif", 18))
            .margin(12)
            .x_label_area_size(40)
            .y_label_area_size(64)
            .build_cartesian_2d(0.0..cores(most) * 1.05, 0.0..top)?;
        chart.configure_mesh().max_light_lines(0).x_desc("CPU limit (cores)").y_desc("delay (ms)").draw()?;
        for (fit, colour) in [(other, OTHER), (kept, KEPT)] {
            let limits = (0..=100).map(|step| least + (most - least) / 100 * step + (most - least) % 100 * step / 100);
            let line = limits.map(|cpu| (cores(cpu), fit.model.delay_ms(MilliCpu(cpu)).clamp(0.0, top)));
            chart
                .draw_series(LineSeries::new(line, colour.stroke_width(2)))?
                .label(format!("{}: off by at most {:.0} %", fit.formula(), fit.worst_error * 100.0))
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], colour.stroke_width(2)));
        }
        chart.draw_series(
            kept.model.points.iter().map(|it| Circle::new((cores(it.cpu_m.0), it.delay_ms), 4, BLACK.filled())),
        )?;
        chart.configure_series_labels().position(SeriesLabelPosition::UpperRight).background_style(WHITE).draw()?;
    }
    Ok(root.present()?)
}
