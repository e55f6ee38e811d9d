#include "comm/failure/mpi_watch.h"

#include <spdlog/fmt/fmt.h>

#include <array>
#include <chrono>
#include <new>
#include <thread>

#include "comm/failure/mpi_tags.h"
#include "comm/patience.h"

namespace lockstep::comm {

namespace {

/// Enough for the election, six levels of silent ranks and the flight records.
constexpr double kVerdictWithin_s = 20.0;
constexpr auto kPollSurveyEvery = std::chrono::milliseconds(5);
constexpr double kDoingWithin_s = 3.0;  // finding the names of functions takes a busy machine a second
/// Between nodes, a look polls sockets, and a script's four watches would take 1 % of a core at the short
/// interval. Both intervals are far below Survey::kSilentAfter_s.
constexpr std::chrono::milliseconds kLookEvery{50}, kLookAcrossNodesEvery{200};

double survey_clock_s() {
  return std::chrono::duration<double>(std::chrono::steady_clock::now().time_since_epoch()).count();
}

bool request_complete(MPI_Request& request) {
  int done = 0;
  return MPI_Test(&request, &done, MPI_STATUS_IGNORE) == MPI_SUCCESS && done != 0;
}

}  // namespace

void check_mpi(int code, std::string_view call) {
  if (code == MPI_SUCCESS) return;
  std::array<char, MPI_MAX_ERROR_STRING> text{};
  int length = 0;
  MPI_Error_string(code, text.data(), &length);
  throw Error(Fault::communication, fmt::format("{} failed: {}", call, text.data()),
              "check the output of mpirun for a failed rank or link, or for exhausted MPI resources");
}

bool complete_by(MPI_Request& request, const Deadline& deadline, bool crowded,
                 const std::function<bool()>& hopeless) {
  Patience patience(crowded);
  while (true) {
    int done = 0;
    check_mpi(MPI_Test(&request, &done, MPI_STATUS_IGNORE), "MPI_Test");
    if (done != 0) return true;
    if (deadline.expired() || (hopeless && hopeless())) return false;
    patience.pause();
  }
}

MpiWatch::MpiWatch(MPI_Comm world) {
  check_mpi(MPI_Comm_dup(world, &comm_), "MPI_Comm_dup");
  MPI_Comm_set_errhandler(comm_, MPI_ERRORS_RETURN);
  MPI_Comm_rank(comm_, &rank_);
  MPI_Comm_size(comm_, &size_);
  const auto send_text = [this](int to, const std::string& text) {
    if (!lost_) send(text.data(), text.size(), to, kSurvey);  // MPI may abort a sender to a lost rank
  };
  const auto own_position = [this](const Survey::Subject& subject) {
    const Call* call = recorder_.find(subject.transport, subject.sequence);
    if (call == nullptr) call = recorder_.latest(subject.transport);
    return call != nullptr ? call->position : Position{};
  };
  survey_ = std::make_unique<Survey>(rank_, size_, Survey::Hooks{send_text, own_position});
}

MpiWatch::~MpiWatch() {
  stop();
  // MPI may complete an abandoned transfer later, so its buffer is never freed.
  static std::mutex mutex;
  static auto* const kAbandoned = new (std::nothrow) std::list<InFlight>;
  const std::lock_guard lock(mutex);
  for (auto* messages : {&outgoing_, &survey_inbox_, &doing_inbox_})
    if (kAbandoned != nullptr) kAbandoned->splice(kAbandoned->end(), *messages);
}

void MpiWatch::stop(bool failed) {
  if (watchdog_) watchdog_->stop();
  if (heartbeat_) heartbeat_->leave(failed);
}

void MpiWatch::publish(int transport, const Position& position) {
  const std::lock_guard lock(mutex_);
  recorder_.note(transport, position);
}

void MpiWatch::serve(Watchdog& self, int nodes) {
  while (self.sleep(nodes > 1 ? kLookAcrossNodesEvery : kLookEvery)) {
    std::unique_lock lock(mutex_);
    answer_all();
    hear_comparisons();
    look_at_calls();
    if (curious_.empty()) continue;
    lock.unlock();
    answer_curious();
  }
}

int MpiWatch::take(int tag, Message& message) {
  int arrived = 0;
  MPI_Status status;
  if (MPI_Iprobe(MPI_ANY_SOURCE, tag, comm_, &arrived, &status) != MPI_SUCCESS || arrived == 0) return -1;
  MPI_Recv(&message, sizeof message, MPI_BYTE, status.MPI_SOURCE, tag, comm_, MPI_STATUS_IGNORE);
  return status.MPI_SOURCE;
}

std::list<MpiWatch::InFlight> MpiWatch::receive(int tag, std::list<InFlight>& pending) {
  int arrived = 0, length = 0;
  MPI_Status status;
  while (MPI_Iprobe(MPI_ANY_SOURCE, tag, comm_, &arrived, &status) == MPI_SUCCESS && arrived != 0) {
    MPI_Get_count(&status, MPI_BYTE, &length);
    InFlight& each = pending.emplace_back();
    each.from = status.MPI_SOURCE;
    each.bytes.resize(static_cast<std::size_t>(length));
    if (MPI_Irecv(each.bytes.data(), length, MPI_BYTE, each.from, tag, comm_, &each.request) == MPI_SUCCESS)
      continue;
    pending.pop_back();
    break;
  }
  std::list<InFlight> complete;
  for (auto next = pending.begin(); next != pending.end();) {
    const auto each = next++;
    int done = 0;
    if (MPI_Test(&each->request, &done, MPI_STATUS_IGNORE) != MPI_SUCCESS) {
      pending.erase(each);
    } else if (done != 0) {
      complete.splice(complete.end(), pending, each);
    }
  }
  return complete;
}

/// Every call in it returns at once.
void MpiWatch::answer_all() {
  const double now_s = survey_clock_s();
  Message question;
  for (int from = take(kAsk, question); from >= 0; from = take(kAsk, question))
    curious_.push_back({question.transport, from});
  for (const InFlight& each : receive(kSurvey, survey_inbox_))
    survey_->receive(each.from, {each.bytes.begin(), each.bytes.end()}, now_s);
  survey_->advance(now_s);
  outgoing_.remove_if([](InFlight& each) { return request_complete(each.request); });
}

void MpiWatch::send(const void* data, std::size_t bytes, int to, int tag) {
  InFlight& each = outgoing_.emplace_back();
  const auto* first = static_cast<const char*>(data);
  each.bytes.assign(first, first + bytes);
  MPI_Isend(each.bytes.data(), static_cast<int>(bytes), MPI_BYTE, to, tag, comm_, &each.request);
}

MpiWatch::Answers MpiWatch::ask(int transport, std::int64_t sequence) {
  const Deadline deadline(kVerdictWithin_s);
  std::unique_lock lock(mutex_);
  const bool first = survey_->claim({transport, sequence}, survey_clock_s());
  while (true) {
    answer_all();
    if (const std::optional<std::string>& text = survey_->verdict()) {
      const std::size_t end = text->find('\0');
      return {std::nullopt, Error(Fault::communication, text->substr(0, end), text->substr(end + 1))};
    }
    if (first && survey_->positions()) return {survey_->positions(), std::nullopt};
    lock.unlock();
    if (loss() || deadline.expired()) return {};
    std::this_thread::sleep_for(kPollSurveyEvery);
    lock.lock();
  }
}

std::map<int, std::string> MpiWatch::request_records(int transport, const std::vector<int>& ranks) {
  const Deadline deadline(kDoingWithin_s);
  Message question;
  question.transport = transport;
  {
    const std::lock_guard lock(mutex_);
    for (const int peer : ranks) send(&question, sizeof question, peer, kAsk);
  }
  std::map<int, std::string> doing;
  while (doing.size() < ranks.size() && !deadline.expired()) {
    std::this_thread::sleep_for(kPollSurveyEvery);
    const std::lock_guard lock(mutex_);
    for (const InFlight& each : receive(doing_tag(transport), doing_inbox_))
      doing[each.from].assign(each.bytes.begin(), each.bytes.end());
  }
  return doing;
}

void MpiWatch::announce(const Error& verdict) {
  const std::lock_guard lock(mutex_);
  survey_->announce(std::string(verdict.what()) + '\0' + verdict.hint());
}

bool MpiWatch::farewell(double deadline_s) {
  MPI_Request request = MPI_REQUEST_NULL;
  if (MPI_Ibarrier(comm_, &request) != MPI_SUCCESS) return false;
  return complete_by(request, Deadline(deadline_s), false, [this] { return lost_.load(); });
}

void MpiWatch::release() {
  stop();
  MPI_Comm_free(&comm_);
}

}  // namespace lockstep::comm
