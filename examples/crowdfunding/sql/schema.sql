CREATE DATABASE IF NOT EXISTS crowdfunding CHARACTER SET utf8mb4;
USE crowdfunding;

CREATE USER IF NOT EXISTS 'www-data'@'localhost' IDENTIFIED VIA unix_socket;
GRANT SELECT, INSERT, UPDATE ON crowdfunding.* TO 'www-data'@'localhost';

CREATE TABLE IF NOT EXISTS campaigns (
    id int PRIMARY KEY,
    title varchar(100) NOT NULL,
    summary varchar(255) NOT NULL,
    goal int NOT NULL,
    last_day date NOT NULL,
    state enum('open', 'funded', 'not funded') NOT NULL DEFAULT 'open'
) ENGINE=InnoDB;

CREATE TABLE IF NOT EXISTS pledges (
    id bigint AUTO_INCREMENT PRIMARY KEY,
    campaign_id int NOT NULL,
    amount int NOT NULL,
    email varchar(100) NOT NULL,
    text varchar(200) NOT NULL,
    created timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP,
    FOREIGN KEY (campaign_id) REFERENCES campaigns (id)
) ENGINE=InnoDB;

INSERT IGNORE INTO campaigns (id, title, summary, goal, last_day) VALUES
    (1, 'A school garden', 'Raised beds, tools and a rain barrel for the primary school.', 3000, CURRENT_DATE + INTERVAL 30 DAY),
    (2, 'Summer cinema', 'Ten free evenings of films in the park by the sea.', 5000, CURRENT_DATE + INTERVAL 45 DAY),
    (3, 'A library of tools', 'Borrow a drill or a ladder as you would borrow a book.', 2000, CURRENT_DATE + INTERVAL 20 DAY);

INSERT IGNORE INTO pledges (id, campaign_id, amount, email, text) VALUES
    (1, 1, 900, 'backer1@example.org', 'From the parents of the third year.'),
    (2, 1, 750, 'backer2@example.org', 'For the tomatoes!'),
    (3, 2, 1000, 'backer3@example.org', 'Please show a comedy.'),
    (4, 2, 400, 'backer4@example.org', 'We will bring chairs.'),
    (5, 3, 950, 'backer5@example.org', 'I need a drill once a year.'),
    (6, 3, 800, 'backer6@example.org', 'From the repair café.');
