package main

import (
	"bytes"
	"image/color"
	"os"
	"regexp"
	"strconv"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgsvg"
)

// curves differ in shape as well as in color, for readers who can't tell the colors apart.
var curves = []struct {
	lib, label string
	color      color.RGBA
	shape      draw.GlyphDrawer
}{
	{"Locks.Do", "Locks.Do", color.RGBA{0, 114, 178, 255}, draw.CircleGlyph{}},
	{"Mutex.Lock", "Mutex.Lock", color.RGBA{0, 158, 115, 255}, draw.BoxGlyph{}},
	{"Mutex.Do", "Mutex.Do", color.RGBA{230, 159, 0, 255}, draw.PyramidGlyph{}},
	{"upstream", "upstream, shared session", color.RGBA{40, 40, 40, 255}, draw.RingGlyph{}},
	{"session-per-lock", "upstream, session per lock", color.RGBA{150, 150, 150, 255}, draw.CrossGlyph{}},
}

// writeChart draws the throughput of the ordinary workload against the number of goroutines.
func writeChart(file string, all workloads) error {
	plot.DefaultFont.Variant = "Sans"
	const width, height = 360, 290 // of a panel, in points
	panels := []struct{ cluster, title string }{
		{"single", "One member, no fsync"},
		{"durable", "Three members, fsync"},
	}
	svg := vgsvg.New(vg.Length(len(panels))*width, height)
	canvas := draw.New(svg)
	canvas.SetColor(color.White)
	canvas.Fill(canvas.Path())
	tiles := draw.Tiles{Rows: 1, Cols: len(panels), PadX: 24, PadTop: 8, PadBottom: 8, PadLeft: 8, PadRight: 8}
	for i, panel := range panels {
		ws := all.matching(regexp.MustCompile("^FreeLock/cluster=" + panel.cluster + "/rtt=0s/"))
		if len(ws) < 2 {
			continue
		}
		p, err := newPanel(panel.title, ws)
		if err != nil {
			return err
		}
		p.Draw(tiles.At(canvas, i, 0))
	}
	var buf bytes.Buffer
	if _, err := svg.WriteTo(&buf); err != nil {
		return err
	}
	// Few readers have the font of the layout. Arial has the same metrics.
	text := bytes.ReplaceAll(buf.Bytes(), []byte("Liberation Sans"), []byte("Liberation Sans,Arial,sans-serif"))
	return os.WriteFile(file, text, 0o644)
}

func newPanel(title string, ws workloads) (*plot.Plot, error) {
	var ticks plot.ConstantTicks
	for _, w := range ws {
		label := parameter(w.results[0], "goroutines")
		n, err := strconv.ParseFloat(label, 64)
		if err != nil {
			return nil, err
		}
		ticks = append(ticks, plot.Tick{Value: n, Label: label})
	}
	p := plot.New()
	p.Title.Text, p.X.Label.Text, p.Y.Label.Text = title, "goroutines", "locks per second"
	p.X.Scale, p.X.Tick.Marker, p.Y.Min = plot.LogScale{}, ticks, 0
	p.Legend.Top, p.Legend.Left, p.Legend.TextStyle.Font.Size = true, true, 10
	p.Legend.Padding, p.Legend.YPosition = 2, draw.PosCenter
	grid := plotter.NewGrid()
	grid.Vertical.Color, grid.Horizontal.Color = nil, color.Gray{Y: 230}
	p.Add(grid)
	for _, c := range curves {
		var xys plotter.XYs
		for i, w := range ws {
			if values := w.sample(c.lib, "ops/s"); len(values) > 0 {
				xys = append(xys, plotter.XY{X: ticks[i].Value, Y: median(values)})
			}
		}
		line, points, err := plotter.NewLinePoints(xys)
		if err != nil {
			return nil, err
		}
		line.Color, line.Width, points.Color, points.Shape = c.color, 1.5, c.color, c.shape
		p.Add(line, points)
		p.Legend.Add(c.label, line, points)
	}
	p.Y.Max *= 1.15 // room for the legend
	return p, nil
}
