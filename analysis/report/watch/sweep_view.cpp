#include "analysis/report/watch/sweep_view.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <cmath>
#include <filesystem>
#include <map>

#include "analysis/report/diagnosis_text.h"
#include "analysis/report/watch/screen.h"
#include "core/text.h"

namespace lockstep::report::watch {
namespace {

std::string task_figures(const RunView& task) {
  const trainer::LiveStatus& status = task.status;
  const std::string total = status.total_steps ? fmt::format("/{}", *status.total_steps) : "";
  return fmt::format("{:>13} {:>10} {:>9} {:>8}", status.step > 0 ? std::to_string(status.step) + total : "-",
                     status.loss ? fmt::format("{:.4g}", *status.loss) : "-",
                     std::isfinite(task.eta_s) ? time_text(task.eta_s) : "-", task.restarts);
}

}  // namespace

std::vector<ScreenLine> sweep_screen(const std::string& directory, const std::vector<RunView>& tasks) {
  std::map<std::string, int> counts;
  for (const RunView& task : tasks) ++counts[short_state(task.state).text];
  const auto text = [](const auto& count) { return fmt::format("{} {}", count.second, count.first); };
  std::vector<ScreenLine> lines{
      {{"sweep " + directory, Style::bold}, {": " + join_texts(counts, ", ", text)}},
      {{fmt::format("{:<8} {:>13} {:>10} {:>9} {:>8}  task", "state", "step", "loss", "ETA", "restarts"),
        Style::dim}}};
  for (const RunView& task : tasks) {
    const Text state = short_state(task.state);
    lines.push_back(
        {{fmt::format("{:<9}", state.text), state.style},
         {task_figures(task) + "  " + std::filesystem::path(task.directory).filename().string()}});
  }
  return lines;
}

}  // namespace lockstep::report::watch
