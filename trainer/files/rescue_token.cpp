#include "trainer/files/rescue_token.h"

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <random>
#include <thread>

#include "core/system/host_clock.h"

namespace lockstep::trainer {

namespace {

constexpr auto kRescuePrefix = ".rescue-";

/// Opens the file, because network file systems cache the result of stat().
void await_removal(const std::string& file, double limit_s, int ranks) {
  const std::chrono::milliseconds pause(std::max(10, ranks));  // at most 1,000 requests per second in all
  for (const double end = now_s() + limit_s; std::ifstream(file); std::this_thread::sleep_for(pause)) {
    if (now_s() < end) continue;
    std::remove(file.c_str());
    return;
  }
}

}  // namespace

RescueToken::RescueToken(const std::string& directory, comm::Control& control) : ranks_(control.size()) {
  if (ranks_ == 1) return;
  std::string name = kRescuePrefix + std::to_string(std::random_device()());
  name = control.broadcast(control.rank() == 0 && std::ofstream(directory + "/" + name) ? name : "");
  if (name.empty()) return;
  open_ = directory + "/" + name;
  claimed_ = open_ + "-saving";
}

bool RescueToken::claim() const noexcept {
  return open_.empty() || std::rename(open_.c_str(), claimed_.c_str()) == 0;
}

void RescueToken::release() const noexcept { std::remove(claimed_.c_str()); }

void RescueToken::withdraw() const noexcept { std::remove(open_.c_str()); }

void RescueToken::await(double claim_s, double save_s) const noexcept {
  await_removal(open_, claim_s, ranks_);
  await_removal(claimed_, save_s, ranks_);
}

void remove_rescue_tokens(const std::string& directory) {
  std::error_code ignored;
  for (const auto& entry : std::filesystem::directory_iterator(directory, ignored))
    if (entry.path().filename().string().starts_with(kRescuePrefix))
      std::filesystem::remove(entry.path(), ignored);
}

}  // namespace lockstep::trainer
