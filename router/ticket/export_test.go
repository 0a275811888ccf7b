package ticket

import "kvca/router/place"

// AsAttempt returns the ticket as session admission sees it.
func (t *Ticket) AsAttempt() place.Attempt { return (*placedTicket)(t) }
