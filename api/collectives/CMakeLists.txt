lockstep_sources(
  lockstep_shared collectives
  PROFILE general
  SOURCES communicator.cpp
          functions.cpp
          gradient_exchange.cpp
          launch_order.cpp
          script_audit.cpp
          script_choice.cpp
          script_codecs.cpp
          script_copies.cpp
          script_lanes.cpp
          script_ledger.cpp
          script_settings.cpp
          script_totals.cpp
  LINKS MPI::MPI_CXX nlohmann_json::nlohmann_json)
