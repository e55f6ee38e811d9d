// Records which keys a run has read, so that it can report the settings that have no effect.
#pragma once

#include <map>
#include <mutex>
#include <optional>
#include <string>

namespace lockstep {

/// Shared by a Config, its copies and their Options. Thread-safe.
class SettingReads {
 public:
  /// Records a read of `key`. A `reason` says why this read has no effect, until another one has.
  void add(const std::string& key, const std::string& reason) {
    const std::lock_guard lock(mutex_);
    const auto [found, is_first] = reasons_.try_emplace(key, reason);
    if (!is_first && reason.empty()) found->second.clear();
  }
  /// Records the reads of another record.
  void add(const SettingReads& other) {
    std::unique_lock lock(other.mutex_);
    const std::map<std::string, std::string> reasons = other.reasons_;
    lock.unlock();
    for (const auto& [key, reason] : reasons) add(key, reason);
  }
  /// Returns nothing if `key` was never read, and an empty text if a read has had an effect.
  [[nodiscard]] std::optional<std::string> reason(const std::string& key) const {
    const std::lock_guard lock(mutex_);
    const auto found = reasons_.find(key);
    return found == reasons_.end() ? std::nullopt : std::optional(found->second);
  }

 private:
  mutable std::mutex mutex_;
  std::map<std::string, std::string> reasons_;
};

}  // namespace lockstep
