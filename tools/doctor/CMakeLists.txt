# Floor 2: what `lockstep doctor` looks at before a job starts.
lockstep_library(
  doctor
  SOURCES disks.cpp
          gpus.cpp
          input.cpp
          interfaces.cpp
          links.cpp
          process.cpp
          registry.cpp
          speed.cpp
  ALONE report.cpp time_left.cpp
  LINKS lockstep::trainer
  PRIVATE_LINKS nlohmann_json::nlohmann_json)
