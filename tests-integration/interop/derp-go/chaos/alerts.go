package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// alertMinutes is how long a state may last before an alert must fire.
const alertMinutes = 15

var (
	sampleLine = regexp.MustCompile(`(?m)^(\w+)(?:\{(.*)\})? (\S+)$`)
	alertName  = regexp.MustCompile(`alertname="(\w+)"`)
)

type series struct{ name, labels string }

type scrape struct {
	at     time.Time
	text   string
	values map[series]float64
}

func (n *node) scrape() scrape {
	target := fmt.Sprintf(`job="causeway",instance=%q`, n.name)
	s := scrape{at: time.Now(), values: map[series]float64{{"up", target}: 0}}
	if !n.responsive() {
		return s
	}
	response, err := (&http.Client{Timeout: 10 * time.Second}).Get(fmt.Sprintf("http://%v:9090/metrics", ipv4(n.host)))
	if err != nil {
		return s
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return s
	}
	s.text, s.values[series{"up", target}] = string(body), 1
	for _, match := range sampleLine.FindAllStringSubmatch(s.text, -1) {
		s.values[series{match[1], target + "," + match[2]}] = must(strconv.ParseFloat(match[3], 64))
	}
	return s
}

func (s scrape) sum(name string) (sum float64) {
	for series, value := range s.values {
		if series.name == name {
			sum += value
		}
	}
	return sum
}

// firingAlerts returns the alerts that fire if the fleet stays as it is for alertMinutes: gauges keep their later value, and counters
// keep their rate between the two scrapes. promtool evaluates the unchanged rules, including `for`, on its simulated clock.
func firingAlerts(earlier, later []scrape) (names []string) {
	type object = map[string]any
	rules := string(must(os.ReadFile(*rulesFile)))
	var input []object
	for i, now := range later {
		for series, value := range now.values {
			if !strings.Contains(rules, series.name) {
				continue
			}
			perMinute := 0.0
			if strings.HasSuffix(series.name, "_total") {
				perMinute = max(0, value-earlier[i].values[series]) / now.at.Sub(earlier[i].at).Minutes()
			} else if strings.HasSuffix(series.name, "_timestamp_seconds") && value > 0 {
				// The simulated clock starts at 0.
				value = max(1, value-float64(now.at.Unix()))
			}
			input = append(input, object{"series": series.name + "{" + series.labels + "}", "values": fmt.Sprintf("%f+%fx%d", value, perMinute, alertMinutes)})
		}
	}
	// The test expects no alert, so that promtool prints those that fire.
	query := object{"expr": `ALERTS{alertstate="firing"}`, "eval_time": fmt.Sprint(alertMinutes, "m")}
	file := workDir + "/alerts.test.json"
	writeFile(file, string(must(json.Marshal(object{
		"rule_files": []string{must(filepath.Abs(*rulesFile))},
		"tests":      []object{{"interval": "1m", "input_series": input, "promql_expr_test": []object{query}}},
	}))))
	output, err := exec.Command("promtool", "test", "rules", file).CombinedOutput()
	for _, match := range alertName.FindAllSubmatch(output, -1) {
		names = append(names, string(match[1]))
	}
	if err != nil && len(names) == 0 {
		panic(fmt.Sprintf("promtool: %v: %s", err, output))
	}
	slices.Sort(names)
	return slices.Compact(names)
}
