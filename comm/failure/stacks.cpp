#include "comm/failure/stacks.h"

#include <execinfo.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <charconv>
#include <chrono>
#include <csignal>
#include <filesystem>
#include <fstream>
#include <string_view>
#include <thread>

#include "comm/failure/symbols.h"

namespace lockstep::comm {

namespace {

constexpr int kFrames = 48;
constexpr std::string_view kMain = "main";
constexpr std::string_view kOurs = "lockstep::";                // what names of this program begin with
constexpr auto kAnswerWithin = std::chrono::milliseconds(500);  // on a busy machine it must get a core first
constexpr auto kAllWithin = std::chrono::seconds(1);

// What a signal handler fills in; it may touch nothing else.
std::array<void*, kFrames> noted;
std::atomic<int> frames_noted{0};
std::atomic<int> asked{0};  ///< the thread whose turn it is

extern "C" void on_stack_signal(int) {
  const int caller = errno;
  int me = static_cast<int>(syscall(SYS_gettid));
  if (asked.load() == me) {
    frames_noted = backtrace(noted.data(), kFrames);
    asked.compare_exchange_strong(me, 0);
  }
  errno = caller;
}

/// A signal that nobody else uses: libraries take real-time signals from the lower end.
int stack_signal() { return SIGRTMAX - 3; }

std::vector<int> threads() {
  std::vector<int> ids;
  std::error_code gone;
  for (const auto& each : std::filesystem::directory_iterator("/proc/self/task", gone)) {
    const std::string name = each.path().filename();
    std::from_chars(name.data(), name.data() + name.size(), ids.emplace_back());
  }
  std::ranges::sort(ids);  // the main thread has the lowest
  return ids;
}

std::string name_of_thread(int id) {
  std::ifstream file("/proc/self/task/" + std::to_string(id) + "/comm");
  std::string name;
  std::getline(file, name);
  return id == getpid() ? std::string(kMain) : name;
}

/// Threads of libraries may block all signals: they would never answer.
bool takes_signal(int thread) {
  std::ifstream file("/proc/self/task/" + std::to_string(thread) + "/status");
  constexpr std::string_view kBlocked = "SigBlk:";
  for (std::string line; std::getline(file, line);) {
    if (line.starts_with(kBlocked))
      return (std::strtoull(line.c_str() + kBlocked.size(), nullptr, 16) >> (stack_signal() - 1) & 1U) == 0;
  }
  return false;
}

/// Frames of the thread, the handler's own left out; none when it did not answer.
std::vector<void*> ask(int thread) {
  if (!takes_signal(thread)) return {};
  asked = thread;
  if (syscall(SYS_tgkill, getpid(), thread, stack_signal()) != 0) return {};
  const auto begin = std::chrono::steady_clock::now();
  while (asked != 0) {
    if (std::chrono::steady_clock::now() - begin > kAnswerWithin) return {};
    std::this_thread::sleep_for(std::chrono::microseconds(50));
  }
  constexpr int kHandler = 2;  // the handler and the return from a signal
  const int count = frames_noted;
  return std::vector<void*>(noted.begin() + std::min(kHandler, count), noted.begin() + count);
}

/// True when it sleeps: /proc/self/task/7/stat begins with "7 (name) S".
bool waits(int thread) {
  std::ifstream file("/proc/self/task/" + std::to_string(thread) + "/stat");
  std::string line;
  std::getline(file, line);
  const auto behind = line.rfind(") ");
  return behind != std::string::npos && line[behind + 2] != 'R';
}

/// The innermost function, and those of the program itself that led there.
std::string few_words(const ThreadStack& stack) {
  constexpr std::size_t kNamed = 4;
  std::string text;
  std::size_t named = 0;
  for (const std::string& name : stack.frames) {
    const bool our_own = name.starts_with(kOurs);
    const bool innermost =
        &name == &stack.frames.front() && name != "syscall" && name.find('+') == std::string::npos;
    if ((!our_own && !innermost) || named == kNamed) continue;
    text += (named++ == 0 ? "" : " < ") + (our_own ? name.substr(kOurs.size()) : name);
  }
  return text;
}

/// Threads of MPI and other libraries sleep until there is something to do. The main thread always counts.
bool ours(const ThreadStack& stack) {
  return stack.name == kMain ||
         std::ranges::any_of(stack.frames, [](const std::string& name) { return name.starts_with(kOurs); });
}

/// The one that asked all others says nothing of what the rank does, nor do those that watch and report or
/// that have nothing to do.
bool is_beside_work(const ThreadStack& stack) {
  return std::ranges::any_of(stack.frames, [](const std::string& name) {
    return name.ends_with("stacks_of_threads") || name.ends_with("Lifeline::serve") ||
           name.ends_with("report_expired") || name.ends_with("HostStream::wait_for_work") ||
           name.ends_with("Watchdog::sleep");
  });
}

}  // namespace

std::vector<ThreadStack> stacks_of_threads() {
  void* first = nullptr;
  backtrace(&first, 1);  // loads what the handler needs, for that it may not do
  struct sigaction action = {}, before = {};
  action.sa_handler = on_stack_signal;
  action.sa_flags = SA_RESTART;
  sigaction(stack_signal(), &action, &before);
  Symbols symbols;
  std::vector<ThreadStack> stacks;
  const auto begin = std::chrono::steady_clock::now();
  for (const int thread : threads()) {
    if (std::chrono::steady_clock::now() - begin > kAllWithin) break;
    ThreadStack& stack = stacks.emplace_back(ThreadStack{name_of_thread(thread), waits(thread), {}});
    std::ptrdiff_t back = 0;  // all but the innermost are where a call returns to, perhaps the next function
    for (const void* frame : ask(thread)) {
      stack.frames.push_back(symbols.name(static_cast<const char*>(frame) - back));
      back = 1;
    }
  }
  // The handler stays: a thread that was busy may still come to its signal, which would end the process.
  if (before.sa_handler != SIG_DFL) sigaction(stack_signal(), &before, nullptr);
  return stacks;
}

std::string busy_text(const std::vector<ThreadStack>& stacks) {
  constexpr std::size_t kTold = 3;
  std::string text;
  std::size_t told = 0;
  for (const bool waiting : {false, true}) {
    for (const ThreadStack& stack : stacks) {
      const std::string words = few_words(stack);
      if (words.empty() || !ours(stack) || is_beside_work(stack) || stack.waits != waiting || told == kTold)
        continue;
      text += (told++ == 0 ? "" : "; ") + stack.name + ": " + words;
    }
    if (told > 0) break;
  }
  return text;
}

}  // namespace lockstep::comm
