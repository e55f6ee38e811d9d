#include "trainer/sync/async/service_thread.h"

#include <limits>
#include <utility>

#include "core/system/threads.h"

namespace lockstep::trainer {

ServiceThread::ServiceThread(const AsyncPlan& plan, comm::Mailbox& mailbox, ParameterServer* server,
                             Coordinator* coordinator, std::function<bool()> wants_stop)
    : plan_(plan),
      mailbox_(mailbox),
      server_(server),
      coordinator_(coordinator),
      wants_stop_(std::move(wants_stop)) {
  if (server != nullptr || coordinator != nullptr)
    thread_ = std::async(std::launch::async, [this] { serve(); });
}

bool ServiceThread::ended() const {
  return thread_.valid() && thread_.wait_for(std::chrono::seconds(0)) == std::future_status::ready;
}

void ServiceThread::join() {
  if (thread_.valid()) thread_.get();
}

/// The deadline applies only while some group is waiting: computation may take any time.
comm::Mailbox::Wait ServiceThread::next_wait(const std::vector<int>& working) const {
  comm::Mailbox::Wait wait{"the parameter server", working, plan_.deadline_s,
                           [this] { return cancelled_.load(); }};
  if (const auto group = server_ != nullptr ? server_->awaited() : std::nullopt) {
    wait.name = "the parameter server, at the staleness bound,";
    wait.peers = {plan_.groups[*group].leader};
  } else if (working.size() == plan_.groups.size()) {
    wait.deadline_s = std::numeric_limits<double>::infinity();
  }
  return wait;
}

void ServiceThread::serve() {
  name_this_thread("server");
  std::vector<int> working;
  working.reserve(plan_.groups.size());
  for (const AsyncPlan::Group& group : plan_.groups) working.push_back(group.leader);
  const auto reply = [this](std::size_t group, AsyncMessage message) {
    mailbox_.send(plan_.groups[group].leader, kLeaderPort, std::move(message.words));
  };
  while (!working.empty()) {
    std::optional<comm::Mail> mail = mailbox_.receive(kServicePort, next_wait(working));
    if (!mail) return;
    AsyncMessage message{std::move(mail->words)};
    const MessageHeader header = message.header();
    if (header.kind == MessageKind::leave) std::erase(working, mail->from);
    if (header.kind == MessageKind::request)
      reply(header.sender, coordinator_->answer(header));
    else if (header.kind == MessageKind::report)
      coordinator_->record(message);
    else if (server_ != nullptr)
      server_->receive(std::move(message), wants_stop_() ? kWantsStop : 0, reply);
  }
}

}  // namespace lockstep::trainer
