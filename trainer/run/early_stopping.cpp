#include "trainer/run/early_stopping.h"

#include <spdlog/fmt/fmt.h>

namespace lockstep::trainer {

namespace {

double passed_s(EarlyStopping::Clock::time_point start) {
  return std::chrono::duration<double>(EarlyStopping::Clock::now() - start).count();
}

}  // namespace

EarlyStopping::EarlyStopping(const Config& config, const Progress& at, Clock::time_point began)
    : target_(config),
      patience_(config.section("train").integer("patience")),
      began_(Clock::now()),
      before_(at.spent) {
  before_.start += passed_s(began);
}

/// The time of the steps is what remains after the other categories.
void EarlyStopping::spend(Progress& at, double data_s, double saving_s) const {
  if (target_.goals().empty()) return;
  const double rest = passed_s(began_) - data_s - evaluation_s_ - saving_s;
  at.spent = before_;
  at.spent.data += data_s;
  at.spent.steps += rest;
  at.spent.evaluation += evaluation_s_;
  at.spent.saving += saving_s;
}

void EarlyStopping::after_step(Progress& at, double data_s, double saving_s) const {
  at.reached.clear();
  spend(at, data_s, saving_s);
}

void EarlyStopping::after_evaluation(Progress& at, const Evaluation& result, double data_s, double saving_s) {
  if (reached(at)) return;  // by an earlier process, which recorded the time
  evaluation_s_ += result.seconds;
  at.reached = target_.reached(result) ? target_.text() : "";
  spend(at, data_s, saving_s);
}

bool EarlyStopping::reached(const Progress& at) const {
  return at.evaluated == at.done && !at.reached.empty() && at.reached == target_.text();
}

std::string EarlyStopping::reason(const Progress& at) const {
  if (reached(at)) return "reached the target " + at.reached + " (train.until)";
  if (!at.out_of_patience(patience_)) return "";
  return fmt::format("no improvement since step {} (train.patience)", at.best_step.value_or(0));
}

std::optional<TargetEnd> EarlyStopping::target(const Progress& at) const {
  if (target_.text().empty()) return std::nullopt;
  return TargetEnd{target_.text(), reached(at), at.spent};
}

}  // namespace lockstep::trainer
