#include "core/system/log.h"

#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <memory>
#include <mutex>
#include <vector>

#include <spdlog/sinks/base_sink.h>
#include <spdlog/sinks/stdout_color_sinks.h>
#include <spdlog/spdlog.h>

#include "core/error.h"

namespace lockstep::log {
namespace {

constexpr const char* kName = "lockstep";

/// Returns the logger, after replacing it if one is given. It is not spdlog's default logger, which belongs
/// to the program that links liblockstep.
std::shared_ptr<spdlog::logger> active_logger(std::shared_ptr<spdlog::logger> replacement = nullptr) {
  static std::mutex mutex;
  static std::shared_ptr<spdlog::logger> logger;
  const std::lock_guard lock(mutex);
  if (replacement) logger = std::move(replacement);
  return logger;
}

spdlog::level::level_enum level_named(const std::string& name) {
  const std::vector<std::string> names = {"trace", "debug", "info", "warn", "error", "off"};
  for (const std::string& known : names) {
    if (name == known) return spdlog::level::from_str(name);
  }
  throw Error(Fault::config, "unknown log level '" + name + "'", did_you_mean(name, names));
}

/// Creates its file with the first line: most ranks of a job never log one.
class LazyFileSink final : public spdlog::sinks::base_sink<std::mutex> {
 public:
  explicit LazyFileSink(std::filesystem::path path) : path_(std::move(path)) {}

 private:
  void sink_it_(const spdlog::details::log_msg& message) override {
    spdlog::memory_buf_t text;
    formatter_->format(message, text);
    if (!file_.is_open()) file_.open(path_, std::ios::app);
    if (!file_.write(text.data(), static_cast<std::streamsize>(text.size())).flush())
      std::fwrite(text.data(), 1, text.size(), stderr);
    file_.clear();
  }
  void flush_() override {}

  std::filesystem::path path_;
  std::ofstream file_;
};

spdlog::sink_ptr open_file(const std::string& file) {
  std::error_code failure;
  const std::filesystem::path path = std::filesystem::absolute(file, failure);
  std::filesystem::create_directories(path.parent_path(), failure);
  const bool exists = !failure && std::filesystem::exists(path, failure);
  if (exists && std::filesystem::is_directory(path, failure)) failure.assign(EISDIR, std::generic_category());
  if (!failure && ::access((exists ? path : path.parent_path()).c_str(), W_OK) != 0)
    failure.assign(errno, std::generic_category());
  if (!failure) return std::make_shared<LazyFileSink>(path);
  throw Error(Fault::config, "cannot open the log file '" + file + "': " + failure.message(),
              "choose a writable run directory");
}

}  // namespace

bool use_default_logger() {
  auto logger =
      std::make_shared<spdlog::logger>(kName, std::make_shared<spdlog::sinks::stderr_color_sink_mt>());
  logger->set_pattern("%H:%M:%S [%^%l%$] %v");
  logger->set_level(spdlog::level::warn);
  active_logger(std::move(logger));
  return true;
}

void configure(const LogOptions& options) {
  std::vector<spdlog::sink_ptr> sinks;
  const auto level = level_named(options.level);
  if (options.terminal && options.rank == 0) {
    sinks.push_back(std::make_shared<spdlog::sinks::stderr_color_sink_mt>());
  }
  if (!options.file.empty()) sinks.push_back(open_file(options.file));
  auto logger = std::make_shared<spdlog::logger>(kName, sinks.begin(), sinks.end());
  logger->set_pattern("%H:%M:%S [%^%l%$] r" + std::to_string(options.rank) + ": %v");
  logger->set_level(level);
  logger->flush_on(level);
  active_logger(std::move(logger));
}

void line(Level level, const std::string& text) {
  constexpr spdlog::level::level_enum kLevels[] = {spdlog::level::debug, spdlog::level::info,
                                                   spdlog::level::warn, spdlog::level::err};
  active_logger()->log(kLevels[static_cast<int>(level)], spdlog::string_view_t(text));
}

}  // namespace lockstep::log
