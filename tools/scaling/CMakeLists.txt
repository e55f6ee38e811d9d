# Floor 2: scaling studies and reports of runs; works on what launches have written.
lockstep_library(
  scaling
  SOURCES analysis.cpp
          ../report/bar_chart.cpp
          bottleneck.cpp
          ../report/escape.cpp
          ../report/chart.cpp
          ../report/comparison.cpp
          ../report/evaluation_page.cpp
          findings.cpp
          machine.cpp
          forecast_text.cpp
          ../report/page.cpp
          plan.cpp
          ../report/runs_page.cpp
          ../report/runs_text.cpp
          ../report/statistics.cpp
          study.cpp
          study_page.cpp
          tables.cpp
  ALONE ../report/evaluation_record.cpp ../report/run_record.cpp run_times.cpp study_file.cpp traces.cpp
  LINKS lockstep::core
  PRIVATE_LINKS nlohmann_json::nlohmann_json)
