# For the values of prometheus-adapter's chart: requests that a pod has sent to
# engines and that are not over, as a metric of pods.
rules:
  custom:
    - seriesQuery: kvca_reservations_held{namespace!="",pod!=""}
      resources:
        overrides:
          namespace: {resource: namespace}
          pod: {resource: pod}
      name:
        as: kvca_reservations_held
      metricsQuery: sum(<<.Series>>{<<.LabelMatchers>>}) by (<<.GroupBy>>)
